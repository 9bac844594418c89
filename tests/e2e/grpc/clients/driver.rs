//! A real gRPC client in a process of its own. Each line of its input is a command: a [`Call`]
//! begins, and `"cancel"` or `"finish"` ends the latest one. `"finish"` prints its [`Outcome`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use testkit::envoy::config::repository;
use testkit::{grpc, provided, unique_key};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

pub const FOLDER: &str = "tests/e2e/grpc/clients";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    Grpcio,
    GrpcJs,
}

#[derive(Clone, Debug, Serialize)]
pub struct Call {
    /// The listener of Envoy to call.
    pub address: SocketAddr,
    /// The method's name selects the kind of call: `Create` is unary, `Watch` a server stream,
    /// `Upload` a client stream, and `Chat` a bidirectional one that the client doesn't end.
    pub path: String,
    pub messages: Vec<String>,
    pub metadata: BTreeMap<&'static str, String>,
    /// gRPC's service config.
    pub config: Value,
    pub deadline_ms: u64,
    pub gzip: bool,
}

impl Call {
    /// A call with a new key, which also names its case at the service.
    pub fn new(address: SocketAddr, path: String) -> Call {
        let key = unique_key();
        let metadata = [
            ("x-account-id", "alice".to_owned()),
            ("idempotency-key", key.clone()),
            ("x-case", key),
        ];
        let messages = vec![message(&[(1, &"amount=1 ".repeat(12))])];
        Call {
            address,
            path,
            messages,
            metadata: metadata.into(),
            config: json!({}),
            deadline_ms: 60_000,
            gzip: false,
        }
    }

    pub fn case(&self) -> &str {
        &self.metadata["x-case"]
    }

    /// Tells the service to `hold`, `raise`, `decline` or `gzip`.
    pub fn asking(mut self, wish: &str) -> Call {
        self.metadata.insert("x-service", wish.to_owned());
        self
    }
}

/// A protobuf message of short strings, all of whose bytes are ASCII.
pub fn message(fields: &[(u32, &str)]) -> String {
    String::from_utf8(
        fields
            .iter()
            .flat_map(|(number, text)| grpc::field(*number, text))
            .collect(),
    )
    .unwrap()
}

/// Repeated metadata is joined with commas, and binary metadata is in hex.
#[derive(Debug, Deserialize)]
pub struct Outcome {
    pub code: String,
    pub text: String,
    pub messages: Vec<String>,
    pub headers: BTreeMap<String, String>,
    pub trailers: BTreeMap<String, String>,
    /// That of the `ErrorInfo`. Only grpcio decodes the details.
    pub reason: Option<String>,
}

impl Outcome {
    /// The libraries report the metadata of a response without messages as trailers.
    pub fn metadata(&self, name: &str) -> Option<&str> {
        self.headers
            .get(name)
            .or_else(|| self.trailers.get(name))
            .map(String::as_str)
    }

    pub fn is_replay(&self) -> bool {
        self.metadata("idempotent-replayed") == Some("true")
    }
}

pub struct Driver {
    child: Child,
    outcomes: Lines<BufReader<ChildStdout>>,
}

impl Driver {
    pub async fn start(library: Library) -> Driver {
        let (program, script, variable, package) = match library {
            Library::Grpcio => ("python3", "driver.py", "PYTHONPATH", "grpcio-status"),
            Library::GrpcJs => ("node", "driver.cjs", "NODE_PATH", "grpc-js"),
        };
        let mut command = Command::new(program);
        command
            .arg(repository().join(FOLDER).join(script))
            .env(variable, provided::installed(package).await);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let outcomes = BufReader::new(child.stdout.take().unwrap()).lines();
        Driver { child, outcomes }
    }

    pub async fn begin(&mut self, call: &Call) {
        self.send(json!(call)).await;
    }

    pub async fn cancel(&mut self) {
        self.send(json!("cancel")).await;
    }

    /// The call's deadline bounds the wait.
    pub async fn finish(&mut self) -> Outcome {
        self.send(json!("finish")).await;
        let line = self
            .outcomes
            .next_line()
            .await
            .unwrap()
            .expect("the driver has ended");
        serde_json::from_str(&line).unwrap()
    }

    pub async fn call(&mut self, call: &Call) -> Outcome {
        self.begin(call).await;
        self.finish().await
    }

    async fn send(&mut self, command: Value) {
        self.child
            .stdin
            .as_mut()
            .unwrap()
            .write_all(format!("{command}\n").as_bytes())
            .await
            .unwrap();
    }
}
