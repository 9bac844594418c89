//! The short configuration that `init` writes, and with which `run` starts without `--config`.

use std::time::Duration;

use envoy_configuration::defaults::{Size, TIMEOUT};
use idempotency::config::shown;
use serde_json::json;

use crate::args::rules::{Execution, OnAbandoned, Scope};

/// The end of a file that has a detached rule.
pub const EXECUTE_CLUSTER: &str = "\n# The name under which `run` and `envoy-snippet` set up detached execution in Envoy.\n\
                               execute_cluster: idempotency-execute\n";
/// What `--grpc` puts in front of the rule for all requests.
const GRPC_EXEMPTION: &str = "\
# Health checks and reflection need no key. Exempt the methods that take a stream in the same way.
- name: grpc-tools
  match: { path: { regex: '/grpc\\.(health|reflection)\\.[A-Za-z0-9.]+/[A-Za-z]+' } }
  mode: \"off\"
";
/// And what it adds to that rule.
const GRPC_SETTINGS: &str = "  # The key of a gRPC call is in its metadata.\n  grpc: protect\n";

pub fn yaml(scope: &Scope, execution: &Execution, size: Size, record_ttl: Duration) -> String {
    let Size { max_records, max_bytes } = size;
    let scope = match scope {
        Scope::Header(name) => format!("[{{ header: {} }}]", json!(name)),
        Scope::Authorization => "[{ authorization: true }]".to_owned(),
        Scope::Shared => "shared".to_owned(),
    };
    let timeout = execution.timeout.unwrap_or(TIMEOUT);
    let wait_timeout = shown(timeout.clamp(Duration::from_secs(1), Duration::from_mins(5)));
    let on_abandoned = execution.on_abandoned.unwrap_or(OnAbandoned::Takeover).setting();
    let cluster = if execution.inline { "" } else { EXECUTE_CLUSTER };
    let (exemption, grpc) = if execution.grpc { (GRPC_EXEMPTION, GRPC_SETTINGS) } else { ("", "") };
    let (order, body) = if execution.grpc {
        (", and with the entries of a map in another order", ", body: { as: value }")
    } else {
        ("", "")
    };
    let execution = if execution.inline {
        "# Responses stream. A client that disconnects cancels its request, and its retry gets 424.\n  \
         execution: inline"
            .to_owned()
    } else {
        format!(
            "# A request runs to its end even if its client gives up, so that the retry gets the response.\n  \
             # The response is buffered: a service that streams needs `inline`.\n  \
             execution: detached\n  \
             execute_timeout: {}",
            shown(timeout)
        )
    };
    let record_ttl = shown(record_ttl);
    format!(
        "\
# Check this file with `idempotency validate`. `idempotency schema` describes every setting.

store:
  # In Envoy's memory, until it stops; `idempotency run --redis URL` uses Redis instead.
  # It takes max_records / record_ttl new keys per second, and up to max_bytes of memory.
  shared_data: {{ max_records: {max_records}, max_bytes: {max_bytes} }}

defaults:
  # Who the caller is: each has keys of its own. Clients must not be able to pose as another caller.
  scope: {scope}
  # How long a retry gets the stored response.
  record_ttl: {record_ttl}
  {execution}
  # A retry waits while the first attempt is running.
  in_flight: wait
  wait_timeout: {wait_timeout}
  # After a crash of Envoy, `takeover` runs an unfinished request again, and `retain` answers 424.
  on_abandoned: {on_abandoned}
  # A retry may arrive on another port{order}.
  fingerprint: {{ authority: host{body} }}

# The first rule that matches applies. Its requests need an Idempotency-Key header.
rules:
{exemption}- name: default
  match: {{ methods: [POST, PATCH] }}
{grpc}{cluster}"
    )
}
