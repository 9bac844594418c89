//! A service that counts its executions, and runs of `verify` against it.

pub mod mock;

use std::net::SocketAddr;
use std::time::Duration;

use crate::{Behaviour, FakeService, Reply, Seen};
use serde_json::Value;

/// Long enough to hang up on, and to overlap with.
pub const WORK: Duration = Duration::from_millis(400);

/// Runs `verify` with a curl command line and further arguments. Returns the exit code and the
/// report.
pub type Verifier = fn(&str, &[&str]) -> (i32, Value);

pub struct Service {
    verifier: Verifier,
    pub service: FakeService,
    counter: FakeService,
}

/// A run of `verify`, with the number of executions that it caused.
#[derive(Debug)]
pub struct Run {
    pub code: i32,
    pub report: Value,
    pub executions: usize,
}

pub fn curl(addr: SocketAddr, path: &str) -> String {
    format!("curl http://{addr}{path} -H 'x-account-id: alice' --json '{{\"amount\":100}}'")
}

fn is_payment(seen: &Seen) -> bool {
    seen.method == "POST"
}

impl Service {
    pub async fn start(verifier: Verifier) -> Self {
        let service = FakeService::start().await;
        let counter = FakeService::start().await;
        let counted = service.clone();
        let count = move |_, _| {
            std::future::ready(Reply::ok(format!(
                "{{\"n\":{}}}",
                counted.executions(is_payment)
            )))
        };
        counter.on("/", Behaviour::func(count));
        Self {
            verifier,
            service,
            counter,
        }
    }

    pub fn slow(&self, path: &str) {
        self.service.on(
            path,
            Behaviour::func(async |_, _| Reply::echo(201).after(WORK)),
        );
    }

    /// Runs `verify`, and asserts that it keeps to its bound. `COUNT` stands for the arguments of
    /// the counter.
    pub fn verify(&self, curl: &str, more: &[&str]) -> Run {
        let url = format!("http://{}/", self.counter.addr());
        let count = [
            "--count",
            &url,
            "--count-pointer",
            "/n",
            "--count-wait",
            "20ms",
        ];
        let expand = |word| {
            if word == "COUNT" {
                count.to_vec()
            } else {
                vec![word]
            }
        };
        let arguments: Vec<&str> = more.iter().copied().flat_map(expand).collect();

        let before = self.service.executions(is_payment);
        let (code, report) = (self.verifier)(curl, &arguments);
        let executions = self.service.executions(is_payment) - before;
        assert!(
            Some(executions as u64) <= report["most_executions"].as_u64(),
            "{executions}: {report:#}"
        );

        // The counter gets none of the request's own headers.
        for seen in self.counter.requests() {
            assert!(
                seen.headers
                    .iter()
                    .all(|(name, _)| [&b"accept"[..], b"user-agent", b"host"].contains(&&**name)),
                "{seen:?}"
            );
        }

        Run {
            code,
            report,
            executions,
        }
    }

    /// Like `verify`, but again if a stall of the machine made a check not testable.
    pub fn verify_timed(&self, curl: &str, more: &[&str]) -> Run {
        const TRIES: usize = 5;

        for _ in 1..TRIES {
            let run = self.verify(curl, more);
            if run.report["summary"]["not-testable"] == 0 {
                return run;
            }
        }
        self.verify(curl, more)
    }
}

impl Run {
    pub fn check(&self, name: &str) -> &Value {
        self.report["checks"]
            .as_array()
            .unwrap()
            .iter()
            .find(|check| check["name"] == name)
            .unwrap()
    }

    /// Asserts that this check has this verdict, and that its report contains `says`.
    #[track_caller]
    pub fn has(&self, name: &str, verdict: &str, says: &str) -> &Self {
        let check = self.check(name);
        assert!(
            check["verdict"] == verdict && check.to_string().contains(says),
            "{name}: {:#}",
            self.report
        );
        self
    }

    /// Asserts that this check alone fails, and shows two exchanges.
    #[track_caller]
    pub fn fails(&self, name: &str, cause: &str) -> &Self {
        self.has(name, "fail", cause);
        assert_eq!(
            (self.code, &self.report["summary"]["fail"]),
            (1, &1.into()),
            "{:#}",
            self.report
        );
        assert_eq!(self.check(name)["exchanges"].as_array().unwrap().len(), 2);
        self
    }

    /// Asserts the exit code, and how often the service ran.
    #[track_caller]
    pub fn ended(&self, code: i32, executions: usize) {
        assert_eq!(
            (self.code, self.executions),
            (code, executions),
            "{:#}",
            self.report
        );
    }
}
