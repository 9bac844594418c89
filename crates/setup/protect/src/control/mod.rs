//! The channel by which `protect` asks each `run` of an output to apply it: one request and one
//! reply in JSON, over a Unix socket.
//!
//! The request has the output itself, because the file may have changed since `protect` checked it,
//! and under systemd `run` can't read the file.

mod restart;
mod socket;

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::socket::SocketFile;
use crate::error::Error;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Envoy compiles the filter to validate a change, which takes long on a busy machine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_MESSAGE_BYTES: u64 = 256 << 20;

/// What has become of an output. Each text is a clause that says why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Applied,
    /// Envoy had it already.
    Unchanged,
    NeedsRestart(String),
    /// Envoy serves with its earlier configuration.
    Rejected(String),
    /// As after a rejection, but `run` has found the fault before Envoy saw it.
    Invalid(String),
    /// The same, for a change that the user must accept.
    Unsafe(String),
    Starting,
    Stopping,
    /// Another command drains Envoy, and `run` goes on.
    Draining,
    /// The socket is closed to this user.
    Denied,
    /// Nobody knows which configuration Envoy has.
    Failed(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Reply {
    pub outcome: Outcome,
    /// How to restart the `run` that has answered, if one has.
    pub restart: Option<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Message {
    /// For the built-in bootstrap, the file of settings takes its place.
    output: String,
    /// The codes that the user has accepted.
    #[serde(default)]
    allow: Vec<String>,
}

/// The end of `run`.
pub struct Control {
    requests: Receiver<Request>,
    _file: SocketFile,
}

pub struct Request {
    pub output: Vec<u8>,
    pub allow: Vec<String>,
    /// For the reply.
    pub warnings: Vec<String>,
    client: UnixStream,
}

impl Control {
    /// Listens for changes of the file `output`. The error is a warning for the user.
    pub fn listen(output: &Path) -> Result<Self, Error> {
        let (listener, file) = socket::bind(output).map_err(|error| {
            Error::usage(format!(
                "`idempotency protect` can't reach this command, because no socket can be created: {error}\n  -> \
                 restart this command after each `protect`, or let it write to the folder of {}",
                output.display()
            ))
        })?;

        let (sender, requests) = mpsc::channel();
        std::thread::spawn(move || accept(&listener, &sender));
        Ok(Self {
            requests,
            _file: file,
        })
    }

    /// Returns the next request, without waiting for one.
    pub fn take(&self) -> Option<Request> {
        self.requests.try_recv().ok()
    }

    /// Answers all waiting requests.
    pub fn refuse(&self, outcome: &Outcome) {
        while let Some(request) = self.take() {
            request.answer(outcome.clone());
        }
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.refuse(&Outcome::Stopping);
    }
}

impl Request {
    pub fn answer(self, outcome: Outcome) {
        let reply = Reply {
            outcome,
            restart: Some(restart::instruction()),
            warnings: self.warnings,
        };

        // The user may have interrupted `protect`.
        let _ = send(&self.client, &reply);
    }
}

/// A `run` that has a socket for an output. Several containers can share one folder.
pub struct Peer(PathBuf);

impl Peer {
    pub fn find_all(output: &Path) -> Vec<Self> {
        socket::find_all(output).into_iter().map(Self).collect()
    }

    /// Asks it to apply `output`, and waits for the result. `None` if it has ended before.
    pub fn apply(&self, output: &[u8], allow: &[String]) -> Option<Reply> {
        let message = Message {
            output: envoy_yaml::decode_lossy(output).into_owned(),
            allow: allow.to_vec(),
        };
        let outcome = match socket::connect(&self.0).and_then(|run| exchange(&run, &message)) {
            Ok(reply) => return Some(reply),
            Err(error) if socket::is_stale(&error) => return None,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Outcome::Denied,
            Err(error) => Outcome::Failed(format!("`idempotency run` has not answered ({error})")),
        };

        Some(Reply {
            outcome,
            restart: None,
            warnings: Vec::new(),
        })
    }
}

fn exchange(run: &UnixStream, message: &Message) -> io::Result<Reply> {
    send(run, message)?;
    receive(run, REPLY_TIMEOUT)
}

fn accept(listener: &UnixListener, requests: &Sender<Request>) {
    for client in listener.incoming() {
        let Ok(client) = client else {
            // The process may have run out of files.
            std::thread::park_timeout(Duration::from_secs(1));
            continue;
        };

        // A request that was cut off is no JSON, so half an output is never applied.
        let Ok(Message { output, allow }) = receive(&client, REQUEST_TIMEOUT) else {
            continue;
        };
        let request = Request {
            output: output.into_bytes(),
            allow,
            warnings: Vec::new(),
            client,
        };
        if let Err(unsent) = requests.send(request) {
            return unsent.0.answer(Outcome::Stopping);
        }
    }
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(&serde_json::to_vec(message)?)?;

    // A peer that has read everything may close first.
    let _ = stream.shutdown(Shutdown::Write);
    Ok(())
}

fn receive<T: DeserializeOwned>(stream: &UnixStream, timeout: Duration) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.set_read_timeout(Some(timeout))?;

    match stream.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes) {
        Ok(0) => Err(io::Error::other("it has closed the connection")),
        Ok(_) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
        Err(error) => Err(error),
    }
}
