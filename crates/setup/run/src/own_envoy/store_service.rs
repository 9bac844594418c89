//! `serve-store` as a child process, so that its end doesn't end Envoy.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};

use idempotency_settings::SERVICE_TOKEN;

use crate::child::Child;
use crate::error::Error;
use crate::network;
use crate::probes::Probes;

const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// Envoy has ended by then, so it only has to finish the writes that it has begun.
const STOP_PATIENCE: Duration = Duration::from_secs(10);

/// How to start the store service.
pub struct StoreServiceOptions {
    /// This command.
    pub program: PathBuf,
    pub listen: SocketAddr,
    pub admin_listen: Option<SocketAddr>,
    /// `None` if it needs none, or inherits the variable.
    pub token: Option<String>,
    /// Further flags of `serve-store`, with absolute paths.
    pub arguments: Vec<OsString>,
}

pub struct StoreService<'a> {
    options: &'a StoreServiceOptions,
    folder: &'a Path,
    /// The file that Envoy has loaded. The one in the folder may name another store by now.
    output: Vec<u8>,
    /// Those of `run`, which include its health and its metrics.
    probes: Option<Probes>,
    state: State,
}

enum State {
    Running {
        child: Child,
        /// Gets a message once it has bound all its addresses.
        bound: Receiver<()>,
    },
    Ended {
        restart_at: Instant,
    },
}

impl StoreServiceOptions {
    /// Fails unless its addresses are free.
    pub fn check_addresses(&self) -> Result<(), Error> {
        network::check_bind("envoy.store_service in the settings", self.listen)?;

        match self.admin_listen {
            Some(address) => network::check_bind("--admin-listen", address),
            None => Ok(()),
        }
    }
}

impl<'a> StoreService<'a> {
    pub fn start(
        options: &'a StoreServiceOptions,
        folder: &'a Path,
        output: &[u8],
        probes: Option<Probes>,
    ) -> Result<Self, Error> {
        if let Some(probes) = &probes {
            probes.await_store_service();
        }

        let mut service = Self {
            options,
            folder,
            output: output.to_vec(),
            probes,
            state: State::Ended {
                restart_at: Instant::now(),
            },
        };

        service.state = service
            .spawn()
            .map_err(|error| Error::usage(format!("can't start the store service: {error}")))?;
        Ok(service)
    }

    /// Whether it listens. Only its own word counts, because another may have taken the address.
    /// Fails if it has ended instead.
    pub fn is_listening(&mut self) -> Result<bool, Error> {
        let State::Running { child, bound } = &mut self.state else {
            return Ok(false);
        };

        match bound.try_recv() {
            Ok(()) => Ok(true),
            Err(TryRecvError::Empty) => Ok(false),
            Err(TryRecvError::Disconnected) => {
                let _ = child.process.wait();
                Err(Error::usage(
                    "the store service has refused to start, for the reason above, so Envoy was not started",
                ))
            }
        }
    }

    /// Starts it again some time after its end. Returns how it has ended, once for each end.
    ///
    /// Fails if another program has taken its address, to which Envoy would then send its records.
    pub fn keep_running(&mut self) -> Result<Option<ExitStatus>, Error> {
        let ended = State::Ended {
            restart_at: Instant::now() + RESTART_PAUSE,
        };

        match &mut self.state {
            State::Running { child, .. } => {
                let status = child.status();
                if status.is_some() {
                    self.state = ended;
                }
                Ok(status)
            }
            State::Ended { restart_at } if Instant::now() >= *restart_at => {
                self.state = ended;
                network::check_bind("envoy.store_service in the settings", self.options.listen)?;
                if let Ok(running) = self.spawn() {
                    self.state = running;
                }
                Ok(None)
            }
            State::Ended { .. } => Ok(None),
        }
    }

    /// Takes the output that a reload has applied, for its next start. It needs no start for that,
    /// since no reload changes the store.
    pub fn follow(&mut self, output: &[u8]) {
        output.clone_into(&mut self.output);
    }

    pub fn id(&self) -> Option<u32> {
        match &self.state {
            State::Running { child, .. } => Some(child.process.id()),
            State::Ended { .. } => None,
        }
    }

    pub fn stop(self) {
        if let State::Running { mut child, .. } = self.state {
            child.stop(STOP_PATIENCE);
        }
    }

    fn spawn(&self) -> io::Result<State> {
        let options = self.options;
        let mut command = Command::new(&options.program);
        command
            .args(["serve-store", "--config", "-", "--drain-time", "0s"])
            .args(&options.arguments)
            .current_dir(self.folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        if let Some(token) = &options.token {
            command.env(SERVICE_TOKEN, token);
        }

        let probes = self.probes.clone();
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let admin_listen = options.admin_listen.or(probes.as_ref().map(|_| any_port));
        if let Some(address) = admin_listen {
            command.arg("--admin-listen").arg(address.to_string());
        }

        let mut child = Child::spawn(&mut command)?;
        let (sender, bound) = mpsc::channel();
        let pipes = child.process.stdin.take().zip(child.process.stdout.take());
        let (mut stdin, stdout) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;

        // It prints one line for each address that it has bound.
        let addresses = 1 + usize::from(admin_listen.is_some());
        let output = self.output.clone();
        std::thread::Builder::new().spawn(move || {
            let _ = stdin.write_all(&output);
            drop(stdin);

            let lines = BufReader::new(stdout).lines().map_while(Result::ok);
            let lines: Vec<String> = lines.take(addresses).collect();
            if lines.len() < addresses {
                return;
            }
            let _ = sender.send(());

            let last_address = lines
                .last()
                .and_then(|line| line.rsplit(' ').next()?.parse().ok());
            if let Some((probes, address)) = probes.zip(last_address) {
                probes.follow_store_service(address);
            }
        })?;

        Ok(State::Running { child, bound })
    }
}
