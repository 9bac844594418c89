//! Starts the applications of apps/: a small shop each in Django, FastAPI and Express.
//!
//! They have the same routes. `/api/payments` and `/api/uploads` answer 201, and `/runs` counts how
//! often. `/events` is an event stream, `/echo` a WebSocket, and `/seen` shows a request's headers.

use std::net::SocketAddr;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;
use testkit::provided::installed;
use testkit::{Port, Process, Protocol, Request, send_once};

const APPS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../crates/cli/tests/applications/apps"
);

pub struct Application {
    _process: Process,
    port: Port,
    _folder: TempDir,
}

impl Application {
    pub async fn django() -> Self {
        Self::python("django").await
    }

    pub async fn fastapi() -> Self {
        Self::python("fastapi").await
    }

    pub async fn express() -> Self {
        let mut node = Command::new("node");
        node.arg(format!("{APPS}/express_shop.cjs"))
            .env("NODE_PATH", installed("express").await);
        Self::start(node).await
    }

    /// A server without the shop's routes, which speaks only HTTP/2 and always answers 200.
    pub async fn http2_only() -> Self {
        let program = "require('http2').createServer((_, response) => response.end())\
            .listen(process.argv[1], '127.0.0.1')";
        let mut node = Command::new("node");
        node.args(["--eval", program]);
        Self::start(node).await
    }

    async fn python(framework: &str) -> Self {
        let packages = format!(
            "{}:{}",
            installed(framework).await,
            installed("uvicorn").await
        );
        let mut python = Command::new("python3");
        python
            .arg(format!("{APPS}/{framework}_shop.py"))
            .env("PYTHONPATH", packages);
        Self::start(python).await
    }

    /// Gives the program its port and the path of its database, and waits until it listens.
    async fn start(mut command: Command) -> Self {
        let (port, folder) = (Port::new(), tempfile::tempdir().unwrap());
        command
            .arg(port.number().to_string())
            .arg(folder.path().join("database"));
        let process = Process::serving(command, folder.path().join("log"), port.addr()).await;
        Self {
            _process: process.unwrap_or_else(|why| panic!("{why}")),
            port,
            _folder: folder,
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// How many `payments` or `uploads` it has run.
    pub async fn runs(&self, what: &str) -> u64 {
        self.get("/runs").await[what].as_u64().unwrap()
    }

    /// Lets an event stream send its next event.
    pub async fn tick(&self) {
        self.get("/tick").await;
    }

    async fn get(&self, path: &str) -> Value {
        let request = Request::get(path).authority("127.0.0.1");
        send_once(self.addr(), Protocol::Http1, &request)
            .await
            .unwrap()
            .json()
    }
}
