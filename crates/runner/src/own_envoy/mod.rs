//! Runs the user's own Envoy with the output of `protect`, beside its store service.
//!
//! The store service starts first and stops last, and Envoy is drained in between. Nothing here
//! writes or reloads Envoy's file, because only `protect` can tell whether a change is safe.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

mod arguments;
mod stop;
mod store_service;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use idempotency_admin::Admin;
use idempotency_admin::drain::Report;
use rustix::process::Signal;

pub use self::stop::DrainOptions;
use self::stop::Message;
use self::store_service::StoreService;
pub use self::store_service::StoreServiceOptions;
use crate::child::{Child, reap_orphans};
use crate::error::Error;
use crate::event::Event;
use crate::journal::{Keeper, OwnConfiguration};
use crate::probes::Probes;
use crate::signals::Signals;
use crate::watch::Watch;
use crate::{envoy, envoy_binary, network};

const NO_RELOAD: &str =
    "SIGHUP changes nothing\n  -> to apply the output of `protect`, restart this command";
const TICK: Duration = Duration::from_millis(100);
/// A program that passes a signal on, such as `make` or `timeout`, makes the first one arrive
/// twice.
const REPEATED_SIGNAL: Duration = Duration::from_secs(1);
/// Envoy writes out its access logs, and doesn't wait for requests.
const ENVOY_STOP_PATIENCE: Duration = Duration::from_secs(10);
/// A drain's report follows its end at once.
const REPORT_PATIENCE: Duration = Duration::from_secs(1);

pub struct OwnEnvoy {
    /// The folder of the settings, as an absolute path. Envoy and the store service work in it.
    pub folder: PathBuf,
    /// The absolute path of the file that `protect` wrote last, and its content.
    pub output: PathBuf,
    pub output_bytes: Vec<u8>,
    /// The addresses of its listeners.
    pub listen_addresses: Vec<SocketAddr>,
    pub envoy_arguments: Vec<OsString>,
    /// The variables that give Envoy the store service's token, as names and values.
    pub envoy_environment: Vec<(String, String)>,
    pub store_service: Option<StoreServiceOptions>,
    /// Where to serve the health and the metrics of Envoy and its store service. It needs `drain`.
    pub probes: Option<SocketAddr>,
    /// `None` if Envoy has no admin interface at a known address.
    pub drain: Option<DrainOptions>,
    /// What to note in the store. `None` if this machine has no way to it.
    pub note: Option<OwnConfiguration>,
}

/// What the user should know. Envoy's own output is not among it.
pub enum Notice<'a> {
    /// A step of the search for an Envoy binary.
    Search(Event<'a>),
    Starting {
        envoy: &'a Path,
    },
    Started,
    Warning(&'a str),
    OutputChanged,
    Stopping,
    /// What the drain waits for, and for how long at most.
    Waiting(&'a str, Duration),
    Drained(&'a Report),
    Stopped,
}

struct Supervisor<'a> {
    options: &'a OwnEnvoy,
    notify: &'a dyn Fn(Notice<'_>),
    signals: Signals,
    envoy: Child,
    /// Until then, Envoy may have no handler for `SIGUSR1`, which would end it.
    is_starting: bool,
    store_service: Option<StoreService<'a>>,
    probes: Option<Probes>,
    sender: Sender<Message>,
    messages: Receiver<Message>,
}

/// Starts the store service and Envoy, and supervises them until a signal has stopped them. Call it
/// on the main thread, which neither outlives.
pub fn run_own_envoy(options: &OwnEnvoy, notify: &dyn Fn(Notice<'_>)) -> Result<(), Error> {
    let arguments = arguments::for_envoy(&options.output, &options.envoy_arguments)?;
    let binary = envoy_binary::find_installed_first(&|event| notify(Notice::Search(event)))?;
    if let Some(drain) = &options.drain {
        network::check_admin_is_free(&drain.admin)?;
    }
    network::check_listeners_are_free(&options.listen_addresses)?;

    let probes = options.probes.map(Probes::start).transpose()?;

    // From here on there is something to clean up, so a signal must not end the process.
    let signals = Signals::for_proxy()?;
    let mut store_service = None;
    if let Some(service) = &options.store_service {
        service.check_addresses()?;
        let started = StoreService::start(
            service,
            &options.folder,
            &options.output_bytes,
            probes.clone(),
        )?;
        let started = store_service.insert(started);

        while !started.is_listening()? {
            if signals.take() {
                return Ok(());
            }
            std::thread::sleep(TICK);
        }
    }

    notify(Notice::Starting { envoy: &binary });
    let mut command = Command::new(&binary);
    command
        .args(arguments)
        .envs(options.envoy_environment.iter().cloned())
        .current_dir(&options.folder)
        .stdin(Stdio::null());
    envoy::remove_secrets(&mut command);
    let envoy = envoy::spawn(&mut command)?;

    let (sender, messages) = mpsc::channel();
    let warnings = sender.clone();
    let warn = move |text| drop(warnings.send(Message::Warning(text)));
    let keeper = options.note.clone().map(|note| Keeper::start(note, warn));

    let mut supervisor = Supervisor {
        options,
        notify,
        signals,
        envoy,
        is_starting: options.drain.is_some(),
        store_service,
        probes,
        sender,
        messages,
    };
    let result = supervisor.serve_and_drain();

    supervisor.envoy.stop(ENVOY_STOP_PATIENCE);
    if let Some(service) = supervisor.store_service.take() {
        service.stop();
    }
    if let Some(keeper) = keeper {
        // An Envoy that has failed at its start has written no record.
        keeper.stop(result.is_ok() || !supervisor.is_starting);
    }
    if result.is_ok() {
        notify(Notice::Stopped);
    }
    result
}

impl Supervisor<'_> {
    fn serve_and_drain(&mut self) -> Result<(), Error> {
        self.in_background(DrainOptions::check);
        let mut output = Watch::new(&self.options.output, self.options.output_bytes.clone());

        while !self.signals.take() {
            self.supervise()?;
            if let Ok(message) = self.messages.recv_timeout(TICK) {
                self.pass_on(&message);
            }
            if self.signals.take_hangup() {
                (self.notify)(Notice::Warning(NO_RELOAD));
            }
            if output.as_mut().and_then(Watch::poll).is_some() {
                (self.notify)(Notice::OutputChanged);
            }
        }

        if let Some(probes) = &self.probes {
            probes.set_stopping();
        }
        (self.notify)(Notice::Stopping);
        self.drain()
    }

    /// Returns once Envoy may stop. SIGINT or SIGQUIT ends the wait.
    fn drain(&mut self) -> Result<(), Error> {
        if !self.in_background(DrainOptions::drain) {
            return Ok(());
        }

        self.signals.begin_drain();
        let start = Instant::now();
        let drained = loop {
            match self.messages.recv_timeout(TICK) {
                Ok(Message::Drained(drained)) => break drained,
                Ok(message) => self.pass_on(&message),
                Err(_) => {}
            }
            if self.signals.take() && start.elapsed() > REPEATED_SIGNAL {
                break Err("a second signal has ended the drain".to_owned());
            }
            self.supervise()?;
        };

        // A payment may begin on an idle connection at any moment.
        self.envoy.signal(Signal::TERM);
        if let Ok(report) = self.messages.recv_timeout(REPORT_PATIENCE) {
            self.pass_on(&report);
        }

        drained.map_err(|why| {
            Error::interrupted(format!(
                "{why}, so stopping Envoy may have cut off payments. Once their claims have expired, find them with \
                 `idempotency list --state abandoned`"
            ))
        })
    }

    /// Does what is due for the child processes. Fails if Envoy can't go on.
    fn supervise(&mut self) -> Result<(), Error> {
        if let Some(status) = self.envoy.status() {
            return Err(ended_by_itself(status));
        }
        if !self.is_starting && self.signals.take_log_rotation() {
            self.envoy.signal(Signal::USR1);
        }

        let mut children = vec![self.envoy.process.id()];
        if let Some(service) = &mut self.store_service {
            if let Some(status) = service.keep_running()? {
                (self.notify)(Notice::Warning(&format!(
                    "the store service has ended ({status}), and is started again. Payments get 503 until it is back"
                )));
            }
            children.extend(service.id());
        }

        reap_orphans(&children);
        Ok(())
    }

    /// Runs a task that talks to the admin interface. Returns `false` if there is none.
    fn in_background(&self, task: fn(&DrainOptions, &Sender<Message>)) -> bool {
        let Some(drain) = self.options.drain.clone() else {
            return false;
        };

        let sender = self.sender.clone();
        std::thread::spawn(move || task(&drain, &sender));
        true
    }

    fn mark_as_started(&mut self) {
        self.is_starting = false;

        if let Some((probes, drain)) = self.probes.as_ref().zip(self.options.drain.as_ref())
            && let Ok(admin) = Admin::at(&drain.admin)
        {
            probes.set_ready(admin, false);
        }
    }

    fn pass_on(&mut self, message: &Message) {
        if matches!(message, Message::Started) {
            self.mark_as_started();
        }

        (self.notify)(match message {
            Message::Started => Notice::Started,
            Message::Warning(text) => Notice::Warning(text),
            Message::Waiting(awaited, left) => Notice::Waiting(awaited, *left),
            Message::Report(report) => Notice::Drained(report),
            Message::Drained(_) => return,
        });
    }
}

fn ended_by_itself(status: ExitStatus) -> Error {
    Error::interrupted(format!(
        "Envoy has ended by itself ({status}). Its own output above says why"
    ))
}
