//! Launches Envoy, and waits until it serves clients.

use std::cell::{Cell, OnceCell};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use envoy_admin::Admin;
use envoy_admin::drain::Start;
use idempotency_protect::control::Control;
use idempotency_protect::split::{BOOTSTRAP, Controls};
use idempotency_protect::{Obstacle, Protected};

use super::gate::Gate;
use super::modules::Modules;
use super::private_copy::PrivateCopy;
use super::swap::WARMING_PATIENCE;
use super::{AdminPlace, Attempt, Interruption, Launch, Phase, Supervisor};
use crate::Error;
use crate::event::{Event, Reporter};
use crate::narrator::Narrator;
use crate::private_folder::PrivateFolder;
use crate::process::envoy::{self, Envoy};
use crate::source::Source;
use crate::store::{Keeper, LoginCheck, Progress};

impl<'a> Supervisor<'a> {
    pub(super) fn launch(
        launch: Launch<'a>,
        attempt: &'a mut Attempt,
        reporter: &'a dyn Reporter,
    ) -> Result<Self, Error> {
        let Launch {
            protected,
            envoy: program,
            folder,
            source,
            ..
        } = launch;
        let warn = |text: &str| reporter.event(Event::Warning(text));

        let control = source.control_path().map(Control::listen).transpose();
        let control = control
            .inspect_err(|error| warn(&error.message))
            .unwrap_or_default();
        let modules = Modules::read(&protected, &program.folder);

        let mut admin = launch.admin;
        let gate = match source {
            Source::BuiltIn(_) => Some(Gate::BUILT_IN),
            Source::Own(_) => folder.as_ref().ok().map(|folder| Gate::prepare(folder)),
        };
        let controls = matches!(source, Source::Own(_)).then(|| Controls {
            keep_open: &launch.stop.keep_open,
            runtime: gate.as_ref().and_then(Gate::runtime),
            admin: admin.as_ref().and_then(AdminPlace::added_socket),
        });

        let has_admin = admin.as_ref().ok_or(Obstacle::NoAdmin);
        let copy = has_admin.and(folder.clone()).and_then(|folder| {
            PrivateCopy::create(&protected, folder, &program.arguments, controls.as_ref())
        });
        let (mut command, gate) = match &copy {
            Ok(copy) => {
                let arguments = copy.split.envoy_arguments();
                let envoy = Envoy {
                    arguments,
                    ..program.clone()
                };
                (envoy.command(&copy.folder.path(BOOTSTRAP))?, gate)
            }
            Err(obstacle) => {
                if *obstacle != Obstacle::NoAdmin {
                    warn(&format!(
                        "each change will need a restart, because {obstacle}"
                    ));
                }
                match controls.and_then(|controls| {
                    with_controls(&protected, &controls, folder.as_ref().ok()?)
                }) {
                    Some(file) => (program.command(&file)?, gate),
                    None => {
                        admin.take_if(|admin| admin.added_socket().is_some());
                        let gate = gate.filter(|_| protected.built_in.is_some());
                        (
                            program.command(&whole_file(&protected, folder.clone())?)?,
                            gate,
                        )
                    }
                }
            }
        };
        if admin.is_none() {
            warn(&format!(
                "{} has no admin interface at a fixed address, so a stop can't drain Envoy, and blocks the running payments\n  \
                 -> give your Envoy's file such an address, and run `idempotency protect`. If that file has no `admin` at all, you \
                 can add `admin: unix:admin.sock` under `envoy` instead",
                source.name()
            ));
        }
        if launch.narration.is_some() {
            command.stdout(Stdio::piped()).stderr(Stdio::piped());
        }

        reporter.event(Event::Starting {
            envoy: &program.binary,
            file: source.name(),
        });
        let mut envoy = envoy::spawn(&mut command)?;
        let narrate = |subject| Narrator::new(subject, &mut envoy, launch.probes.clone(), reporter);
        let narrator = launch.narration.map(narrate);

        let mut supervisor = Self {
            source,
            reporter,
            program,
            envoy,
            signals: launch.signals,
            phase: Phase::Starting,
            attempt,
            admin_place: admin,
            admin: None,
            has_fallback: launch.has_fallback,
            gate,
            stop: launch.stop,
            replaced: Vec::new(),
            stop_limit: protected.stop_limit(),
            request_time: protected.request_time(),
            serving: protected,
            folder: folder.ok(),
            copy,
            modules,
            control,
            probes: launch.probes,
            store_service: launch.store_service,
            keeper: launch.noting.map(Keeper::start),
            late_note: None,
            failure: None,
            login: launch.login,
            narrator,
            certificate: launch.certificate,
            operators: launch.operators,
        };
        supervisor.set_has_earlier_settings(launch.is_earlier);
        match launch.awaits_note {
            Some(accepted) => supervisor.await_note(accepted, launch.accepted),
            // While Envoy starts, so that no record is older than the note.
            None => supervisor.note(&supervisor.serving, launch.accepted),
        }
        Ok(supervisor)
    }

    /// Waits until Envoy serves clients, and says so.
    pub(super) fn start(&mut self) -> Result<(), Interruption> {
        if self.admin_place.is_none() {
            // Nothing tells when such an Envoy is live.
            self.attempt.was_live = true;
            self.source.follow(&self.serving);
            if let Some(probes) = &self.probes {
                probes.set_ready(None, false);
            }
            return Ok(());
        }

        let admin = self.wait_until_live()?;
        self.admin = Some(admin.clone());
        self.attempt.was_live = true;
        let listen = self.wait_for_start(|this| match &this.narrator {
            Some(narrator) => narrator.serving_address(&admin).map(Some),
            None => Some(None),
        })?;

        let is_loaded = |this: &Self| {
            this.copy
                .as_ref()
                .map_or(Some(true), |copy| copy.is_loaded(&admin))
        };
        if !self.wait_for_start(is_loaded)? {
            return Err(self.give_up_rejected_start());
        }
        self.source.follow(&self.serving);
        self.wait_for_keeper()?;

        let settings = &self.serving.settings;
        self.operators
            .start(settings, &admin, self.probes.as_ref(), self.reporter);
        let Some(listen) = listen else {
            return self.check_start(admin);
        };
        self.narrate_start(listen, admin);
        Ok(())
    }

    /// Gives up on an Envoy that waits for longer than a reload would, if an earlier configuration can
    /// take its place.
    fn wait_until_live(&mut self) -> Result<Admin, Interruption> {
        let waits_since = OnceCell::new();
        let has_fallback = Cell::new(self.has_fallback);
        let is_live = self.wait_for_start(|this| match Start::read(&this.admin_address()?) {
            Start::Done => Some(true),
            Start::Initializing
                if waits_since.get_or_init(Instant::now).elapsed() > WARMING_PATIENCE =>
            {
                has_fallback.take()?().then_some(false)
            }
            Start::NotListening | Start::Busy | Start::Initializing => None,
        })?;
        if !is_live {
            return Err(Interruption::Failed(Error::interrupted(format!(
                "after {} s, Envoy still waits for a cluster's hosts, for their first health check, or for a control plane",
                WARMING_PATIENCE.as_secs()
            ))));
        }

        if let Some(place) = &mut self.admin_place {
            place.pin();
        }
        self.wait_for_start(|this| Admin::at(&this.admin_address()?).ok())
    }

    fn wait_for_start<T>(&mut self, probe: impl Fn(&Self) -> Option<T>) -> Result<T, Interruption> {
        loop {
            match (self.wait_for_envoy(&probe), &mut self.narrator) {
                (Err(Interruption::EnvoyHangs(hang)), Some(narrator)) => {
                    self.attempt.was_live = false;
                    let why = format!("Envoy did not start: {hang}{}", narrator.take_held_log());
                    return Err(Interruption::Failed(Error::usage(why)));
                }
                // The user's Envoy may be idle for any time, as while it waits for a control plane.
                (Err(Interruption::EnvoyHangs(_)), None) => {}
                (result, _) => return result,
            }
        }
    }

    /// Envoy starts even if it has rejected one of its files.
    fn give_up_rejected_start(&mut self) -> Interruption {
        // The reason is in the log, which arrives by another way.
        if let Err(interruption) = self.tick() {
            return interruption;
        }

        if let Some(narrator) = &mut self.narrator {
            // Its only listener has had no filter, and so no payment.
            self.attempt.was_live = false;
            return Interruption::Failed(
                narrator.describe_failed_start("Envoy did not load the filter"),
            );
        }
        // It is drained as after a signal, because another listener may have taken payments.
        self.attempt.was_rejected = true;
        Interruption::Signal
    }

    fn narrate_start(&mut self, listen: SocketAddr, admin: Admin) {
        let admin = (admin, self.admin_place.as_ref().and_then(AdminPlace::port));

        if let Some(narrator) = &mut self.narrator {
            let database = self
                .store_service
                .as_ref()
                .and_then(|service| service.database.as_ref());
            narrator.report_start(listen, admin, self.operators.console_url(), database);
        }
        self.pass_on_warnings();
        if let Some(narrator) = &mut self.narrator {
            narrator.warn_of_surroundings();
        }
    }

    /// Warns of what would keep a stop from draining the user's Envoy.
    fn check_start(&mut self, admin: Admin) -> Result<(), Interruption> {
        if let Some(drain) = self.drain_options() {
            for warning in self.in_background(move || drain.check())? {
                self.warn(&warning);
            }
        }
        self.pass_on_warnings();

        if let Some(probes) = &self.probes {
            probes.set_ready(Some(admin), false);
        }
        self.follow_login();
        Ok(())
    }

    /// Says that it is ready once the login has passed, or why it isn't.
    pub(super) fn follow_login(&mut self) {
        match self.login.as_ref().map(LoginCheck::poll) {
            Some(Progress::Refused(warning)) => self.warn(&warning),
            Some(Progress::Passed) => {
                self.login = None;
                if self.admin.is_some() {
                    self.reporter.event(Event::Ready(self.state()));
                }
            }
            Some(Progress::Pending) | None => {}
        }
    }
}

/// Writes all of the configuration into one file, with the controls.
fn with_controls(
    protected: &Protected,
    controls: &Controls<'_>,
    folder: &PrivateFolder,
) -> Option<PathBuf> {
    let text = controls.add_to(&protected.file.bytes).ok()?;
    folder.write(BOOTSTRAP, text).ok()?;
    Some(folder.path(BOOTSTRAP))
}

/// A file that has all of the configuration. Its own may be missing, or have another one by now.
fn whole_file(
    protected: &Protected,
    folder: Result<&PrivateFolder, Obstacle>,
) -> Result<PathBuf, Error> {
    let path = Path::new(&protected.file.name);
    if std::fs::read(path).is_ok_and(|bytes| bytes == protected.file.bytes) {
        return std::path::absolute(path)
            .map_err(|error| Error::usage(format!("{}: {error}", path.display())));
    }

    let folder = folder.map_err(|obstacle| Error::usage(obstacle.to_string()))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    folder.write(&name, &protected.file.bytes)?;
    Ok(folder.path(&name))
}
