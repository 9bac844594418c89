//! Supervises Envoy from its start to its stop, whichever bootstrap it has.
//!
//! `start` launches Envoy with a `private_copy` of the configuration. `change` asks `decide` about
//! each later one, and `swap` gives it to Envoy. `stop` closes the `gate`, and drains Envoy. Whenever
//! they `wait`, signals are passed on and Envoy's end is noticed.

mod admin_place;
mod certificate;
mod change;
mod counters;
mod drain;
mod gate;
mod late_note;
mod modules;
mod outcome;
mod patience;
mod private_copy;
mod start;
mod stop;
mod swap;
mod wait;
mod watchers;

use std::time::Duration;

use envoy_admin::Admin;
use envoy_admin::address::Address;
use idempotency_check::Code;
use idempotency_protect::control::Control;
use idempotency_protect::{Accepted, Obstacle, Protected};

pub use self::admin_place::AdminPlace;
pub use self::certificate::{Certificate, RENEWALS};
use self::change::Replaced;
use self::gate::Gate;
use self::late_note::LateNote;
use self::modules::Modules;
use self::patience::Hang;
use self::private_copy::PrivateCopy;
use crate::Error;
use crate::event::{Event, Reporter, State};
use crate::narrator::{Narrator, Subject};
use crate::operators::Operators;
use crate::private_folder::PrivateFolder;
use crate::probes::Probes;
use crate::process::envoy::Envoy;
use crate::process::{Child, Signals};
use crate::source::Source;
use crate::store::{Keeper, LoginCheck, Noting, StoreService};

/// A start that has passed its checks.
pub struct Launch<'a> {
    pub protected: Protected,
    /// The changes that the user has accepted with it.
    pub accepted: Vec<Code>,
    /// What `--allow` and the comments accept, if the store's note could not be read.
    pub awaits_note: Option<Accepted>,
    /// Whether it takes the place of what the files say.
    pub is_earlier: bool,
    /// Says whether an earlier configuration can start if this one waits for too long.
    pub has_fallback: Option<&'a dyn Fn() -> bool>,
    pub source: Source<'a>,
    pub envoy: Envoy,
    /// `None` if Envoy has no admin interface at a known address.
    pub admin: Option<AdminPlace>,
    pub stop: StopOptions,
    /// The folder through which Envoy gets changes, or why there is none.
    pub folder: Result<&'a PrivateFolder, Obstacle>,
    pub signals: Signals,
    pub probes: Option<Probes>,
    pub store_service: Option<StoreService>,
    /// `None` if this machine has no way to the store.
    pub noting: Option<Noting>,
    pub login: Option<LoginCheck>,
    /// `None` if Envoy prints its log itself.
    pub narration: Option<Subject<'a>>,
    pub certificate: Option<Certificate>,
    pub operators: Operators,
}

/// What the user has chosen for a stop.
#[derive(Clone, Default)]
pub struct StopOptions {
    /// The names or ports of protected listeners that stay open.
    pub keep_open: Vec<String>,
    /// Without it, a stop waits as long as a payment can take, and only briefly for other requests.
    pub timeout: Option<Duration>,
}

/// How far a start has come.
#[derive(Default)]
pub struct Attempt {
    /// Whether Envoy may have served a request.
    pub was_live: bool,
    /// Whether it has rejected a part of its configuration.
    pub was_rejected: bool,
}

struct Supervisor<'a> {
    source: Source<'a>,
    reporter: &'a dyn Reporter,
    program: Envoy,
    envoy: Child,
    signals: Signals,
    phase: Phase,
    attempt: &'a mut Attempt,
    admin_place: Option<AdminPlace>,
    /// `None` until Envoy has started.
    admin: Option<Admin>,
    has_fallback: Option<&'a dyn Fn() -> bool>,
    stop: StopOptions,
    /// `None` if Envoy has none.
    gate: Option<Gate>,

    /// What Envoy runs, and what it has run before.
    serving: Protected,
    replaced: Vec<Replaced>,
    /// How long a payment can take, under any configuration so far.
    stop_limit: Duration,
    request_time: Duration,
    folder: Option<&'a PrivateFolder>,
    copy: Result<PrivateCopy<'a>, Obstacle>,
    modules: Modules,
    control: Option<Control>,

    probes: Option<Probes>,
    store_service: Option<StoreService>,
    keeper: Option<Keeper>,
    /// `None` once the start has been compared with the store's note.
    late_note: Option<LateNote>,
    /// Why it stops although no signal has come.
    failure: Option<Error>,
    /// `None` once it has passed.
    login: Option<LoginCheck>,
    narrator: Option<Narrator<'a>>,
    certificate: Option<Certificate>,
    operators: Operators,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Serving,
    Stopping,
}

/// Why a wait ended without its result.
enum Interruption {
    Signal,
    EnvoyHangs(Hang),
    /// `run` can't go on.
    Failed(Error),
}

/// Starts Envoy, and supervises it until a signal has stopped it, or it can't go on. Call it on the
/// main thread, which Envoy never outlives.
pub fn supervise<'a>(
    launch: Launch<'a>,
    attempt: &'a mut Attempt,
    reporter: &'a dyn Reporter,
) -> Result<(), Error> {
    let mut supervisor = Supervisor::launch(launch, attempt, reporter)?;
    let stopped = supervisor.serve().and_then(|()| supervisor.stop());

    supervisor.finish(stopped)
}

impl Supervisor<'_> {
    /// Returns at a signal for a stop.
    fn serve(&mut self) -> Result<(), Error> {
        let mut outcome = self.start();

        loop {
            match outcome {
                Err(Interruption::Signal) => return Ok(()),
                Err(Interruption::Failed(error)) => return Err(error),
                // Its workers may still serve payments.
                Err(Interruption::EnvoyHangs(hang)) => {
                    self.warn(&format!("Envoy did not answer: {hang}"));
                }
                Ok(()) => {}
            }

            self.phase = Phase::Serving;
            outcome = self.tick().and_then(|()| self.follow_changes());
        }
    }

    fn admin_address(&self) -> Option<Address> {
        self.admin_place.as_ref()?.address()
    }

    /// Tells Prometheus whether Envoy serves with other settings than those in the files.
    fn set_has_earlier_settings(&self, has: bool) {
        if let Some(probes) = &self.probes {
            probes.set_has_earlier_settings(has);
        }
    }

    fn state(&self) -> State {
        State {
            is_enforcing: self.serving.is_enforcing(),
            drain_timeout: self.stop.timeout.unwrap_or(self.stop_limit),
        }
    }

    fn warn(&self, message: &str) {
        self.reporter.event(Event::Warning(message));
    }
}
