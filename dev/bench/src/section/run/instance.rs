//! One `idempotency run`, and the processor time of its parts.

use std::fs::read_to_string;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use testkit::process::cpu_time;
use testkit::scratch::Scratch;
use testkit::{PATIENCE, Port, Process, unique_key, wait_until};

use super::spent::{ENGINE_THREAD, SERVICE_THREAD, Spent, children, thread_time, with_children};
use crate::load::{Content, Counter, Expected, Keys, Subject};
use crate::{Bench, Fallible, records, upstream};

pub const EMBEDDED_STORE: [&str; 2] = ["--store", "embedded"];

pub struct Instance {
    pub subject: Subject,
    process: Process,
    /// The process of Redis, or the first one of PostgreSQL.
    server: Option<u32>,
    _log: Scratch,
}

pub enum Rule {
    /// That of `--scope`.
    Default,
    /// That of `--scope authorization`.
    Token,
    /// The default with these settings, from a file.
    With(Value),
}

impl Instance {
    /// Starts the command. Its lines go to a file, as those for people.
    pub fn start(
        bench: &Bench,
        name: &str,
        binary: &Path,
        rule: &Rule,
        store: &[&str],
        server: Option<u32>,
    ) -> Fallible<Self> {
        Self::start_command(bench, name, Command::new(binary), rule, store, server)
    }

    /// Like [`Self::start`], for a command that needs its own environment.
    pub fn start_command(
        bench: &Bench,
        name: &str,
        mut command: Command,
        rule: &Rule,
        store: &[&str],
        server: Option<u32>,
    ) -> Fallible<Self> {
        let (port, log) = (Port::new(), Scratch::new());
        command.args(["run", "--upstream", &format!("http://{}", bench.upstream)]);
        match rule {
            Rule::Default => command.args(["--scope", "header:x-account-id"]),
            Rule::Token => command.args(["--scope", "authorization"]),
            Rule::With(settings) => {
                let defaults = json!({
                    "scope": [{"header": "x-account-id"}], "execution": "detached", "in_flight": "wait", "wait_timeout": "30s",
                    "on_abandoned": "takeover", "fingerprint": {"authority": "host"},
                });
                let mut rule = settings.clone();
                (rule["name"], rule["match"]) =
                    (json!("default"), json!({"path": {"prefix": "/"}}));
                let file = log.path().join("rules.json");
                std::fs::write(
                    &file,
                    json!({"defaults": defaults, "rules": [rule]}).to_string(),
                )?;
                command.arg("--config").arg(file)
            }
        };
        command
            .args(["--listen", &port.addr().to_string()])
            .args(store);

        let (number, path) = (port.number(), log.path().join("log"));
        drop(port);
        let mut process = Process::start(command, &path);
        process
            .wait_ready(|| read_to_string(&path).is_ok_and(|text| text.contains("listening on")))?;

        let subject = Subject {
            name: name.to_owned(),
            against: "redis".to_owned(),
            port: number,
            path: upstream::PAYMENT.to_owned(),
            method: "POST",
            keys: Keys::New,
            expected: Expected::Executions,
            counter: Counter::Upstream,
            headers: match rule {
                Rule::Token => format!("authorization: Bearer {}\r\n", unique_key()),
                Rule::Default | Rule::With(_) => String::new(),
            },
            content: Content::Text,
            replay_mark: Some("idempotent-replayed"),
            processes: [process.pid()]
                .into_iter()
                .chain(children(process.pid()))
                .collect(),
            servers: Vec::new(),
        };
        records::check_replay(&subject)?;
        Ok(Self {
            subject,
            process,
            server,
            _log: log,
        })
    }

    /// The IDs of Envoy's processes.
    pub fn envoy(&self) -> Vec<u32> {
        children(self.process.pid())
    }

    pub fn spent(&self) -> Spent {
        let pid = self.process.pid();
        let [service, engine] = [SERVICE_THREAD, ENGINE_THREAD].map(|name| thread_time(pid, name));
        Spent {
            envoy: self.envoy().into_iter().map(cpu_time).sum(),
            command: cpu_time(pid).saturating_sub(service + engine),
            service,
            engine,
            server: self.server.map(with_children).unwrap_or_default(),
        }
    }

    /// Waits until all results are stored, and the database is closed.
    pub fn stop(mut self) {
        self.process.terminate();
        wait_until(PATIENCE, "the end of run", || self.process.exited());
    }
}
