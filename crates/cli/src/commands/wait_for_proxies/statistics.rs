//! Reads from a proxy's Prometheus statistics whether a request can still bypass the filter.

use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use envoy_admin::prometheus::{self, Sample};
use idempotency_transport::{innermost_cause, tls};
use reqwest::{Client, StatusCode, redirect};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// The filter spares a large mesh the statistics of all its clusters.
const PATH: &str = "/stats/prometheus?filter=listener_manager|wasm|idempotency_backstop";

const READ_THE_LOGS: &str = "Read the logs of the proxy and of its control plane";

/// The gauges that must be 0, each with what it means otherwise.
const LISTENER_GAUGES: [(&str, &str); 3] = [
    (
        "envoy_listener_manager_total_listeners_warming",
        "a listener is still starting. If that lasts, read the proxy's log",
    ),
    (
        "envoy_listener_manager_total_listeners_draining",
        "an earlier listener still serves its connections, until the proxy's drain time ends",
    ),
    (
        "envoy_listener_manager_total_filter_chains_draining",
        "an earlier filter chain still serves its connections, until the proxy's drain time ends",
    ),
];

/// The filters of one listener that refuse covered requests while the filter is missing.
#[derive(Debug, Clone)]
pub struct Backstop {
    listener: String,
    /// What the names or the labels of its counters contain.
    name: String,
}

impl FromStr for Backstop {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('=') {
            Some((listener, name)) if !name.is_empty() => Ok(Self {
                listener: listener.to_owned(),
                name: name.to_owned(),
            }),
            Some(_) | None => Err("expected LISTENER=NAME"),
        }
    }
}

pub fn client() -> Result<Client, String> {
    tls::install_provider();

    Client::builder()
        .redirect(redirect::Policy::none())
        .no_proxy()
        .timeout(RESPONSE_TIMEOUT)
        // Otherwise a system without root certificates would be an error.
        .tls_certs_only([])
        .build()
        .map_err(|error| innermost_cause(&error))
}

/// Succeeds if the proxy has the filter and the `backstops` on all its connections. The error says
/// what is missing.
pub async fn check(
    client: Client,
    proxy: SocketAddr,
    backstops: Vec<Backstop>,
) -> Result<(), String> {
    let text = fetch(&client, proxy).await.map_err(|cause| {
        format!(
            "its statistics can't be read ({cause}). Check that the pod runs and serves them, and \
             that no NetworkPolicy blocks the port"
        )
    })?;
    let samples = prometheus::samples(&text);

    if !samples.iter().any(is_of_filter) {
        return Err(format!("it has no metrics of the filter. {READ_THE_LOGS}"));
    }
    // The metrics outlive a filter that was removed.
    if !samples.iter().any(shows_active_vm) {
        return Err(format!("it runs no Wasm VM. {READ_THE_LOGS}"));
    }

    for (name, meaning) in LISTENER_GAUGES {
        match samples.iter().find(|sample| sample.name == name) {
            None => return Err(format!("it lacks {name}. Add that to its statistics")),
            Some(sample) if sample.value > 0 => return Err(meaning.to_owned()),
            Some(_) => {}
        }
    }

    for Backstop { listener, name } in backstops {
        if !text.contains(&name) {
            return Err(format!(
                "its listener {listener} has no backstop. Read the status of the chart's \
                 EnvoyPatchPolicy, which must be Programmed"
            ));
        }
    }
    Ok(())
}

async fn fetch(client: &Client, proxy: SocketAddr) -> Result<String, String> {
    let describe = |error: reqwest::Error| innermost_cause(&error.without_url());

    let request = client.get(format!("http://{proxy}{PATH}"));
    let mut response = request.send().await.map_err(describe)?;
    if response.status() != StatusCode::OK {
        return Err(format!("status {}", response.status().as_u16()));
    }

    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
            return Err(format!("more than {} MiB", MAX_RESPONSE_BYTES >> 20));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// The filter defines this counter when it starts, even if no rule is detached.
fn is_of_filter(sample: &Sample<'_>) -> bool {
    sample.name.ends_with("idempotency_detached")
}

/// The runtime `null` runs extensions that are compiled into the proxy, never a module.
fn shows_active_vm(sample: &Sample<'_>) -> bool {
    let runtime = sample
        .name
        .strip_prefix("envoy_wasm_envoy_wasm_runtime_")
        .and_then(|rest| rest.strip_suffix("_active"));
    runtime.is_some_and(|runtime| runtime != "null") && sample.value > 0
}
