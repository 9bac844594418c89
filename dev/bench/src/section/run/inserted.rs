//! What `envoy-snippet --into` costs a POST on a route that retries, with and without a rule that covers it.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use testkit::files::{project, read};
use testkit::merge::value_of;
use testkit::scratch::Scratch;
use testkit::{Envoy, move_cluster};

use crate::load::{Content, Counter, Expected, Keys, Setting, Subject};
use crate::turns::take_turns;
use crate::{Bench, Fallible, upstream, wait};

const SHOP: &str = "crates/cli/tests/released/0.5.0/into-source.yaml";

/// Whether the detached rule covers the measured requests.
#[derive(Clone, Copy)]
pub enum Coverage {
    Covered,
    Uncovered,
}

impl Coverage {
    fn rules(self) -> String {
        let prefix = match self {
            Self::Covered => upstream::PAYMENT,
            Self::Uncovered => "/refunds",
        };

        format!(
            "rules: [{{ name: orders, match: {{ path: {{ prefix: {prefix} }} }}, scope: shared, execution: detached }}]"
        )
    }

    const fn keys(self) -> Keys {
        match self {
            Self::Covered => Keys::New,
            Self::Uncovered => Keys::Absent,
        }
    }
}

/// Measures the file that each build writes, against the user's own file.
pub fn measure(bench: &Bench, builds: &[(&str, PathBuf)], coverage: Coverage) -> Fallible<Value> {
    let scratch = Scratch::new();
    let rules = scratch.put("rules.yaml", &coverage.rules());
    let mut envoys = vec![("plain", start(bench, &read(SHOP)))];

    for (name, command) in builds {
        let module = scratch.path().join(format!("{name}.wasm"));
        envoys.push((name, start(bench, &insert(command, &module, &rules)?)));
    }

    let subjects: Vec<Subject> = envoys
        .iter()
        .map(|(name, envoy)| subject(name, envoy, coverage.keys()))
        .collect();
    Ok(take_turns(&subjects, Setting::USUAL, bench.effort)?.json())
}

/// Writes the build's own module to `module`, and returns the bootstrap that loads it.
fn insert(command: &Path, module: &Path, rules: &str) -> Fallible<String> {
    output_of(Command::new(command).arg("module").arg(module))?;

    output_of(
        Command::new(command)
            .args(["envoy-snippet", rules, "--into"])
            .arg(project(SHOP))
            .arg("--module")
            .arg(module),
    )
}

fn output_of(command: &mut Command) -> Fallible<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }

    Ok(String::from_utf8(output.stdout)?)
}

fn start(bench: &Bench, bootstrap: &str) -> Envoy {
    let mut bootstrap = value_of(bootstrap);
    move_cluster(&mut bootstrap, "shop", bench.upstream);

    wait(Envoy::shipped(bootstrap).native(false).workers(1).start())
}

fn subject(name: &str, envoy: &Envoy, keys: Keys) -> Subject {
    Subject {
        name: name.to_owned(),
        against: "plain".to_owned(),
        port: envoy.addr().port(),
        path: upstream::PAYMENT.to_owned(),
        method: "POST",
        keys,
        expected: Expected::Executions,
        counter: Counter::Upstream,
        headers: String::new(),
        content: Content::Text,
        replay_mark: None,
        processes: vec![envoy.pid()],
        servers: Vec::new(),
    }
}
