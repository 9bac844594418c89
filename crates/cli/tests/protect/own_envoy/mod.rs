//! `idempotency run` with the section `envoy`: it starts the output of `protect` and its store
//! service.

mod applying;
mod both_kinds;
mod deployed;
mod encodings;
mod machines;
mod methods;
mod notes;
mod overlapping;
mod refusing_stop;
mod reload;
mod retried_attempt;
mod slow_start;
mod start;
mod stop;
mod supervision;
mod ten_changes;

use std::process::Command;

use testkit::cli::command;
use testkit::envoy::binary;
use testkit::{
    FakeService, Port, Process, Protocol, Request, Response, START_PATIENCE, eventually,
    poll_until, send_once,
};

use super::Folder;

/// A protected folder whose Envoy and store service have free ports, and its service.
struct Shop {
    folder: Folder,
    service: FakeService,
    ingress: Port,
    admin: Port,
    store_service: Port,
}

impl Shop {
    /// Envoy connects to this Redis itself.
    async fn on_redis(url: &str) -> Self {
        Self::new(url, false).await
    }

    async fn behind_store_service(url: &str) -> Self {
        Self::new(url, true).await
    }

    async fn new(url: &str, has_store_service: bool) -> Self {
        let service = FakeService::start().await;
        let ingress = Port::new();
        let admin = Port::new();
        let store_service = Port::new();

        let mut settings = vec![format!("store: {url}"), format!("admin: {}", admin.addr())];
        if has_store_service {
            settings.push(format!("store_service: {}", store_service.addr()));
        }
        let folder = Folder::new(&Vec::from_iter(settings.iter().map(String::as_str)));

        let listen = format!("port_value: {} }}\n", ingress.number());
        folder.edit("envoy.yaml", "port_value: 10000 }\n", &listen);
        let upstream = format!("port_value: {} }} }} }}", service.addr().port());
        folder.edit("envoy.yaml", "port_value: 3000 } } }", &upstream);

        let shop = Self {
            folder,
            service,
            ingress,
            admin,
            store_service,
        };
        shop.protect();
        shop
    }

    fn protect(&self) {
        self.folder
            .protect_offline()
            .expect(0, "wrote protected.yaml");
    }

    /// Adds a line to the section `envoy`, and applies it.
    fn set(&self, setting: &str) {
        let section = format!("envoy:\n  {setting}\n");
        self.folder.edit("idempotency.yaml", "envoy:\n", &section);
        self.protect();
    }

    /// Makes `envoy.yaml` a template, in which only a caller with `${API_KEY}` gets 204 for `/report`.
    fn add_route_for_api_key(&self) {
        let routes = "routes:
              - match:
                  prefix: /report
                  headers: [ { name: x-api-key, string_match: { exact: '${API_KEY}' } } ]
                direct_response: { status: 204 }";
        self.folder.edit("envoy.yaml", "routes:", routes);
    }

    /// Adds fields in front of `static_resources`, and applies them. An `admin` among them replaces
    /// that of the settings.
    fn add_to_bootstrap(&self, fields: &str) {
        if fields.starts_with("admin") {
            self.remove_admin();
        }
        let start = format!("{fields}\nstatic_resources:");
        self.folder.edit("envoy.yaml", "static_resources:", &start);
        self.protect();
    }

    fn remove_admin(&self) {
        let line = format!("  admin: {}\n", self.admin.addr());
        self.folder.edit("idempotency.yaml", &line, "");
    }

    /// Gives Envoy the admin interface that `init` chooses.
    fn use_admin_socket(&self) {
        self.remove_admin();
        self.set("admin: unix:admin.sock");
    }

    /// Asserts that the payment `key` has run once, and is replayed.
    async fn assert_replays(&self, key: &str) {
        assert!(self.pay(key).await.is_replay());
        assert_eq!(self.service.executions_of(key), 1);
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = command(&[&["run"], arguments].concat());
        command
            .current_dir(self.folder.0.path())
            .env("ENVOY_PATH", binary());
        command
    }

    fn spawn(&self, command: Command) -> Process {
        let log = self.folder.0.put("run.log", "");
        Process::start(command, log)
    }

    async fn start(&self, arguments: &[&str]) -> Process {
        ready(self.spawn(self.command(arguments))).await
    }

    /// Asserts that `run` ends with this error, and that Envoy has never started.
    async fn assert_refused(&self, command: Command, message: &str) {
        let mut run = self.spawn(command);

        assert_eq!(run.exit_code().await, Some(2), "{}", run.output());
        let output = run.output();
        assert!(output.contains(message), "{output}");
        assert!(!output.contains(" with protected.yaml"), "{output}");
    }

    async fn ask(&self, request: &Request) -> Response {
        send_once(self.ingress.addr(), Protocol::Http1, request)
            .await
            .unwrap()
    }

    /// Retries for as long as the store is away.
    async fn pay(&self, key: &str) -> Response {
        poll_until(START_PATIENCE, "the store answers", async || {
            let response = self.ask(&payment(key)).await;
            (response.status != 503).then_some(response)
        })
        .await
    }
}

fn payment(key: &str) -> Request {
    Request::post("/payments").key(key).body("amount=1")
}

async fn ready(mut run: Process) -> Process {
    poll_until(START_PATIENCE, "Envoy is ready", async || {
        assert!(run.exited().is_none(), "{}", run.output());
        run.output().contains("ready: ").then_some(())
    })
    .await;
    run
}

async fn wait_for_output(run: &Process, text: &str) {
    eventually(text, async || run.output().contains(text)).await;
}

async fn stop(mut run: Process) -> String {
    run.terminate();

    assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
    run.output()
}

/// The id of the child process of `run` whose command line has this text.
fn child(run: &Process, text: &str) -> Option<u32> {
    run.children().into_iter().find(|id| {
        let line = std::fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(text)
    })
}

fn kill(id: u32) {
    // SAFETY: it is a system call without a pointer.
    assert_eq!(unsafe { libc::kill(id.cast_signed(), libc::SIGKILL) }, 0);
}
