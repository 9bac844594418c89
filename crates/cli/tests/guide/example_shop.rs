//! Runs the files of examples/payments/ as they are: instances of the service on one database,
//! behind `run --settle`.
//!
//! A request goes from the client through Envoy and the load balancer to an instance, which calls
//! the provider. The example's rule is detached, and gives up on the service after 3 seconds.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tempfile::TempDir;
use testkit::cli::{Running, url};
use testkit::files::project;
use testkit::{FakeService, Port, Process, Request, Response, poll_until};
use tokio::sync::{Mutex, watch};

use super::network::{Backend, Gates, Routes, load_balancer};
use super::provider::Provider;

/// With this, `settle` signs its questions and the service checks them.
pub const SECRET: &[u8] = b"a secret of this test, and no more";
/// The time in which each client must have its final answer.
pub const FINAL_WITHIN: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub struct ExampleShop {
    pub running: Running,
    pub provider: Provider,
    pub gates: Gates,
    /// It records each execution and each question.
    pub balancer: FakeService,
    routes: Routes,
    instances: Vec<Instance>,
    /// It has `idempotency.yaml` and both databases.
    pub folder: TempDir,
}

struct Instance {
    /// It is locked while the instance crashes and starts again.
    process: Mutex<Process>,
    backend: Backend,
    _port: Port,
}

impl ExampleShop {
    pub async fn open(instance_count: usize) -> Self {
        let (folder, gates, routes) = (
            tempfile::tempdir().unwrap(),
            Gates::default(),
            Routes::default(),
        );
        let config = "idempotency.yaml";
        std::fs::copy(
            project("examples/payments").join(config),
            folder.path().join(config),
        )
        .unwrap();

        let provider = Provider::start(gates.clone()).await;
        let balancer = load_balancer(gates.clone(), routes.clone()).await;
        let mut instances = Vec::new();
        for port in (0..instance_count).map(|_| Port::new()) {
            let process = Mutex::new(serve(folder.path(), port.addr(), &provider).await);
            let backend = Backend {
                addr: port.addr(),
                crashes: watch::Sender::new(0),
            };
            instances.push(Instance {
                process,
                backend,
                _port: port,
            });
        }

        let (upstream, settle) = (url(&balancer), url(&balancer) + "/settle");
        let running = Running::start_with(&upstream, &["--settle", &settle, "--json"], |command| {
            command.current_dir(folder.path()).envs(environment());
        })
        .await;

        Self {
            running,
            provider,
            gates,
            balancer,
            routes,
            instances,
            folder,
        }
    }

    /// Waits until the instance is up, and returns a payment that goes to it. The order is also its
    /// key.
    pub async fn payment(&self, order: &str, amount: u32, instance: usize) -> Request {
        let instance = &self.instances[instance];
        drop(instance.process.lock().await);
        self.routes
            .lock()
            .unwrap()
            .insert(order.to_owned(), instance.backend.clone());
        Request::post("/payments")
            .key(order)
            .json(&json!({"order": order, "amount": amount}))
    }

    pub fn addr_of(&self, instance: usize) -> SocketAddr {
        self.instances[instance].backend.addr
    }

    /// Ends the instance with SIGKILL, and starts it again.
    pub async fn crash(&self, instance: usize) {
        let Instance {
            process, backend, ..
        } = &self.instances[instance];
        let mut process = process.lock().await;
        // `None` shows that it was still running, and had not ended by itself.
        assert_eq!(process.kill(), None, "{}", process.log_tail());
        backend.crashes.send_modify(|count| *count += 1);
        *process = serve(self.folder.path(), backend.addr, &self.provider).await;
    }

    pub fn crashes(&self, instance: usize) -> usize {
        *self.instances[instance].backend.crashes.borrow()
    }

    /// Retries as a client does, until the answer is the service's own.
    pub async fn final_answer(&self, request: &Request) -> Response {
        poll_until(FINAL_WITHIN, "a final answer", async || {
            let response = self.running.ask(request).await;
            if is_final(&response) {
                return Some(response);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            None
        })
        .await
    }

    /// Asserts that the answer says what the provider has done for this order.
    #[track_caller]
    pub fn assert_true(&self, order: &str, answer: &Response) {
        let (body, charges) = (answer.json(), self.provider.charges(order));
        match (answer.status, body["state"].as_str()) {
            (201, Some("paid")) => {
                assert_eq!(charges, [body["reference"].as_str().unwrap()], "{order}")
            }
            (402, Some("declined")) | (410, Some("cancelled")) => {
                assert_eq!(charges, [""; 0], "{order}")
            }
            _ => panic!("{order}: {answer:?}"),
        }
        assert_eq!(answer.header("x-idempotency-control"), None, "{order}");
    }

    /// How many questions about the order were sent.
    pub fn questions(&self, order: &str) -> usize {
        let quoted = format!("\"{order}\"");
        self.balancer.executions(|seen| {
            seen.path == "/settle" && String::from_utf8_lossy(&seen.body).contains(&quoted)
        })
    }
}

/// Whether this is the service's own answer, and neither a 5xx nor a refusal of the filter.
pub fn is_final(response: &Response) -> bool {
    response.status < 500 && response.header("x-idempotency-refusal").is_none()
}

fn environment() -> [(&'static str, String); 3] {
    [
        (
            "IDEMPOTENCY_SETTLE_SECRET",
            format!("whsec_{}", STANDARD.encode(SECRET)),
        ),
        ("no_proxy", "127.0.0.1".to_owned()),
        ("PYTHONDONTWRITEBYTECODE", "1".to_owned()),
    ]
}

/// Starts one instance of the service.
async fn serve(folder: &Path, addr: SocketAddr, provider: &Provider) -> Process {
    let mut command = Command::new("python3");
    command
        .arg(project("examples/payments/server.py"))
        .current_dir(folder)
        .envs(environment());
    command
        .env("PORT", addr.port().to_string())
        .env("PROVIDER_URL", url(&provider.service));
    Process::serving(command, folder.join(format!("{}.log", addr.port())), addr)
        .await
        .unwrap()
}
