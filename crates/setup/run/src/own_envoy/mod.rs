//! Runs the user's own Envoy with the output of `protect`, beside its store service.
//!
//! The store service starts first and stops last, and Envoy is drained in between. Envoy gets a
//! `private_copy` of the output, through which `changes` applies later ones.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

mod arguments;
mod changes;
mod login;
mod modules;
mod private_copy;
mod store_service;
mod validation;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use envoy_admin::Admin;
use envoy_admin::drain::Report;
use envoy_yaml::File;
use idempotency_records::store::Store;

pub use self::changes::OnHangup;
use self::login::{LoginCheck, Progress};
use self::modules::Modules;
use self::private_copy::PrivateCopy;
use self::store_service::StoreService;
pub use self::store_service::StoreServiceOptions;
pub use self::validation::validate_output;
use crate::control::{Control, Outcome};
use crate::error::Error;
use crate::event::Event;
use crate::journal::{Keeper, OwnConfiguration};
use crate::probes::{Closing, Probes};
use crate::reload::PrivateFolder;
use crate::signals::Signals;
use crate::supervisor::{DrainOptions, Interruption, Kind, Phase, Step, Supervisor, TICK};
use crate::{envoy, envoy_binary, network};

pub struct OwnEnvoy {
    /// The folder of the settings, as an absolute path. Envoy and the store service work in it.
    pub folder: PathBuf,
    /// The file of the settings, whose comments can accept a finding.
    pub settings: PathBuf,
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
    pub on_hangup: OnHangup,
    /// What to note in the store. `None` if this machine has no way to it.
    pub note: Option<OwnConfiguration>,
    /// The store that must not refuse the password, with the login that Envoy or its store service
    /// has.
    pub login: Option<Store>,
}

/// What the user should know. Envoy's own output is not among it.
pub enum Notice<'a> {
    /// A step of the search for an Envoy binary.
    Search(Event<'a>),
    Starting {
        envoy: &'a Path,
    },
    /// Envoy may serve requests from here on.
    Live,
    /// Envoy has accepted this output, at its start or by a reload.
    Serving(&'a [u8]),
    /// It is ready.
    Started,
    Warning(&'a str),
    Reloaded {
        is_enforcing: bool,
        /// How long a stop waits from here on.
        drain_timeout: Duration,
    },
    /// `SIGHUP` has found nothing to apply.
    Unchanged,
    Stopping,
    /// What the drain waits for, and for how long at most.
    Waiting(&'a str, Duration),
    Drained(&'a Report),
    Stopped,
    /// Envoy has ended because it has rejected a part of the output at its start.
    RejectedAtStart,
}

/// What only this kind of `run` does while Envoy runs.
struct Own<'a> {
    options: &'a OwnEnvoy,
    notify: &'a dyn Fn(Notice<'_>),
    /// Whether Envoy may have served requests.
    has_started: bool,
    has_rejected_output: bool,
    store_service: Option<StoreService<'a>>,
    probes: Option<Probes>,
    /// `None` once it has passed.
    login: Option<LoginCheck>,
    drain: Option<DrainOptions>,
    keeper: Option<Keeper>,
    /// The output that Envoy runs.
    output: Vec<u8>,
    /// Whether Envoy may have a part of a later output too.
    is_in_doubt: bool,
    modules: Modules,
    folder: Option<&'a PrivateFolder>,
    /// The error is a clause that says why each change needs a restart.
    copy: Result<PrivateCopy<'a>, String>,
    control: Option<Control>,
    /// Those of other threads.
    warnings: Receiver<String>,
}

impl OwnEnvoy {
    /// The output as it would be with this content.
    fn output_file(&self, bytes: &[u8]) -> File {
        File {
            name: self.output.display().to_string(),
            bytes: bytes.to_vec(),
        }
    }
}

/// Starts the store service and Envoy, and supervises them until a signal has stopped them. Call it
/// on the main thread, which neither outlives.
pub fn run_own_envoy(options: &OwnEnvoy, notify: &dyn Fn(Notice<'_>)) -> Result<(), Error> {
    let mut arguments = arguments::for_envoy(&options.output, &options.envoy_arguments)?;
    let binary = envoy_binary::find_installed_first(&|event| notify(Notice::Search(event)))?;
    if let Some(drain) = &options.drain {
        network::check_admin_is_free(&drain.admin)?;
    }
    network::check_listeners_are_free(&options.listen_addresses)?;

    let probes = options.probes.map(Probes::start).transpose()?;
    let _closing = probes.clone().map(Closing);
    let login = LoginCheck::start(options.login.clone(), probes.clone());

    // From here on there is something to clean up, so a signal must not end the process.
    let signals = Signals::for_proxy();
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

    let warn = |text: &str| notify(Notice::Warning(text));
    let control = Control::listen(&options.output).inspect_err(|text| warn(text));
    let modules = Modules::read(&options.output_file(&options.output_bytes), &options.folder);
    let folder = PrivateFolder::create().map_err(|error| error.message);
    let copy = match &folder {
        Ok(folder) => PrivateCopy::create(options, folder),
        Err(why) => Err(why.clone()),
    };
    match &copy {
        Ok(copy) => arguments = copy.envoy_arguments()?,
        // A missing admin interface has a warning of its own.
        Err(_) if options.drain.is_none() => {}
        Err(why) => warn(&format!("each change will need a restart, because {why}")),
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

    let (sender, warnings) = mpsc::channel();
    let warn = move |text| drop(sender.send(text));
    let keeper = options.note.clone().map(|note| Keeper::start(note, warn));

    let mut own = Own {
        options,
        notify,
        has_started: options.drain.is_none(),
        has_rejected_output: false,
        store_service,
        probes: probes.clone(),
        login: Some(login),
        drain: options.drain.clone(),
        keeper,
        output: options.output_bytes.clone(),
        is_in_doubt: false,
        modules,
        folder: folder.as_ref().ok(),
        copy,
        control: control.ok(),
        warnings,
    };
    let result = Supervisor::run(&mut own, envoy, signals, probes);

    if let Some(service) = own.store_service.take() {
        service.stop();
    }
    if let Some(keeper) = own.keeper.take() {
        // An Envoy that has failed at its start has written no record.
        keeper.stop(result.is_ok() || own.has_started);
    }
    if own.has_rejected_output {
        notify(Notice::RejectedAtStart);
        return Err(Error::interrupted(format!(
            "Envoy has rejected the filter or the routes of {}. Its own log says why",
            options.output.display()
        )));
    }
    if result.is_ok() {
        notify(Notice::Stopped);
    }
    result
}

impl Own<'_> {
    /// Says that it is ready once the login has passed, or why it isn't. Envoy must be live.
    fn follow_login(&mut self) {
        match self.login.as_ref().map(LoginCheck::poll) {
            Some(Progress::Refused(warning)) => (self.notify)(Notice::Warning(&warning)),
            Some(Progress::Passed) => {
                self.login = None;
                // Without an admin interface, nothing tells whether Envoy is live.
                if self.options.drain.is_some() {
                    (self.notify)(Notice::Started);
                }
            }
            Some(Progress::Pending) | None => {}
        }
    }
}

impl Kind for Own<'_> {
    fn drain_options(&self) -> Option<DrainOptions> {
        self.drain.clone()
    }

    fn start(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption> {
        let Some(drain) = self.drain_options() else {
            (self.notify)(Notice::Live);
            (self.notify)(Notice::Serving(&self.output));
            return Ok(());
        };

        // The user's Envoy may be idle for any time, as while it waits for a control plane.
        while let Err(interruption) = supervisor.wait_until_live(self) {
            if !matches!(interruption, Interruption::EnvoyHangs(_)) {
                return Err(interruption);
            }
        }
        self.has_started = true;
        (self.notify)(Notice::Live);

        let is_loaded = |own: &Self| own.copy.as_ref().map_or(Some(true), PrivateCopy::is_loaded);
        if !supervisor.wait_for_envoy(self, is_loaded)? {
            // It is drained as after a signal, because another listener may have taken payments.
            self.has_rejected_output = true;
            return Err(Interruption::Signal);
        }
        (self.notify)(Notice::Serving(&self.output));

        let admin = Admin::at(&drain.admin);
        for warning in supervisor.in_background(self, move || drain.check())? {
            (self.notify)(Notice::Warning(&warning));
        }

        if let Some((probes, admin)) = self.probes.as_ref().zip(admin.ok()) {
            probes.set_ready(admin, false);
        }
        self.follow_login();
        Ok(())
    }

    fn apply_changes(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption> {
        self.follow_login();
        self.follow_requests(supervisor)
    }

    fn tick(&mut self, phase: Phase) -> Result<(), Error> {
        match (&self.control, phase) {
            (Some(control), Phase::Starting) => control.refuse(&Outcome::Starting),
            (Some(control), Phase::Stopping) => control.refuse(&Outcome::Stopping),
            (None, _) | (_, Phase::Serving) => {}
        }

        for warning in self.warnings.try_iter() {
            (self.notify)(Notice::Warning(&warning));
        }

        if let Some(service) = &mut self.store_service
            && let Some(status) = service.keep_running()?
        {
            (self.notify)(Notice::Warning(&format!(
                "the store service has ended ({status}), and is started again. Payments get 503 until it is back"
            )));
        }
        Ok(())
    }

    fn observe(&mut self, step: Step<'_>) {
        let notify = self.notify;

        match step {
            Step::Warning(text) => notify(Notice::Warning(text)),
            Step::Stopping => notify(Notice::Stopping),
            Step::Waiting(awaited, left) => notify(Notice::Waiting(&awaited.to_string(), left)),
            Step::Drained(report) => notify(Notice::Drained(report)),
            // The user sees Envoy's own log.
            Step::SlowEnvoy(_) | Step::EndingEnvoy => {}
        }
    }

    fn child(&self) -> Option<u32> {
        self.store_service.as_ref()?.id()
    }

    fn describe_end(&mut self, status: ExitStatus) -> Error {
        Error::interrupted(format!(
            "Envoy has ended by itself ({status}). Its own log says why"
        ))
    }
}
