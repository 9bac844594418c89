//! A shop's Envoy, with retries and an access log, before and after `envoy-snippet --into`.

use std::path::Path;
use std::process::Command;

use testkit::envoy::binary;
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{Envoy, RedisServer, move_cluster};

use crate::load::{Content, Counter, Expected, Keys, Subject};
use crate::{Bench, Fallible, records, upstream, wait};

const SHOP: &str = "crates/cli/tests/configuration/into/shops/retrying.yaml";
const ACCESS_LOG: &str = r#"access_log:
          - name: stdout
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
              log_format:
                text_format_source:
                  inline_string: "%REQ(:METHOD)% %REQ(:PATH)% %RESPONSE_CODE% %UPSTREAM_HOST%\n"
          "#;

/// The name of the shop without the filter.
const PLAIN: &str = "plain";

pub struct ShopEnvoy {
    pub payments: Subject,
    envoy: Envoy,
}

impl ShopEnvoy {
    pub fn plain(bench: &Bench) -> Self {
        Self::start(bench, PLAIN, &own_file(), &binary())
    }

    /// Runs the file and the module of `command` in `envoy`, with a rule that has this `execution`.
    pub fn protected(
        bench: &Bench,
        name: &str,
        command: &Path,
        envoy: &Path,
        execution: &str,
        redis: &RedisServer,
    ) -> Fallible<Self> {
        let scratch = Scratch::new();
        let module = scratch.path().join("idempotency.wasm");
        output_of(Command::new(command).arg("module").arg(&module))?;

        let bootstrap = output_of(
            Command::new(command)
                .args([
                    "envoy-snippet",
                    &scratch.put("rules.yaml", &rules(execution)),
                ])
                .args(["--into", &scratch.put("envoy.yaml", &own_file())])
                .args(["--redis", &redis.addr().to_string()])
                .arg("--module")
                .arg(&module),
        )?;
        Ok(Self::start(bench, name, &bootstrap, envoy))
    }

    /// Checks that payments are stored and have this `execution`. Others would look cheap.
    pub fn check_protection(&self, execution: &str) -> Fallible<()> {
        records::check_replay(&self.payments)?;

        let is_detached = wait(self.envoy.metric("detached")) > 0;
        if is_detached != (execution == "detached") {
            return Err(format!("{}: payments don't run {execution}", self.payments.name).into());
        }
        Ok(())
    }

    fn start(bench: &Bench, name: &str, bootstrap: &str, program: &Path) -> Self {
        let mut bootstrap = parse_yaml(bootstrap);
        move_cluster(&mut bootstrap, "shop", bench.upstream);
        let builder = Envoy::shipped(bootstrap).program(program);
        let envoy = wait(builder.native(false).workers(1).start());

        let payments = Subject {
            name: name.to_owned(),
            against: PLAIN.to_owned(),
            port: envoy.addr().port(),
            path: upstream::PAYMENT.to_owned(),
            method: "POST",
            keys: Keys::New,
            expected: Expected::Executions,
            counter: Counter::Upstream,
            headers: String::new(),
            content: Content::Text,
            replay_mark: None,
            processes: vec![envoy.pid()],
            servers: Vec::new(),
        };
        Self { payments, envoy }
    }
}

fn own_file() -> String {
    read(SHOP).replace("http_filters:", &format!("{ACCESS_LOG}http_filters:"))
}

/// The store is the one that `protect` writes for Redis, without quotas.
fn rules(execution: &str) -> String {
    format!(
        "store: {{ redis: {{ cluster: redis-link, format: compact, timeout: 1s }} }}
defaults: {{ scope: shared, execution: {execution} }}
rules: [{{ name: payments, match: {{ path: {{ prefix: {} }} }} }}]",
        upstream::PAYMENT
    )
}

fn output_of(command: &mut Command) -> Fallible<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }

    Ok(String::from_utf8(output.stdout)?)
}
