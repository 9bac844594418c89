//! Checks one output, starts its store service, and hands it to the supervisor.

use idempotency_check::Code;
use idempotency_protect::folder::LastOutput;
use idempotency_protect::{Accepted, Obstacle};

use super::{Options, absolute, admin, store};
use crate::Error;
use crate::event::Reporter;
use crate::operators::Operators;
use crate::private_folder::PrivateFolder;
use crate::probes::{Closing, Probes};
use crate::process::envoy::Envoy;
use crate::process::{Signals, network};
use crate::source::{Output, Served, Source, remake};
use crate::store::LoginCheck;
use crate::supervisor::{Attempt, Launch, supervise};

pub struct Launcher<'a> {
    pub options: &'a Options<'a>,
    pub envoy: &'a Envoy,
    /// Whether the next output takes the place of what the files say.
    pub is_earlier: bool,
    /// Whether the store's note could not be read.
    pub awaits_note: bool,
    pub reporter: &'a dyn Reporter,
}

impl Launcher<'_> {
    /// Runs Envoy with this `output` until it has ended.
    pub fn run(
        &self,
        output: &LastOutput,
        has_fallback: Option<&dyn Fn() -> bool>,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        let Self {
            options, reporter, ..
        } = *self;
        remake::check_variables(output, options.settings)?;
        let protected = output.protected()?;
        let mut envoy = remake::with_token(self.envoy, output)?;

        let listen = store::service_address(options, output)?;
        let admin = admin::Way::find(output, &protected, &envoy, reporter)?;
        let noting = store::noting(options.store, output, reporter);

        network::check_listeners_are_free(&output.listen_addresses)?;
        let probes = options.admin_listen.map(Probes::start).transpose()?;
        if let Some(probes) = &probes
            && listen.is_some()
            && admin.as_ref().is_some_and(admin::Way::has_port)
        {
            probes.leave_out_envoy();
        }
        let _closing = probes.clone().map(Closing);

        let login = store::login(
            options.store,
            output,
            &protected.settings.config,
            listen.is_some(),
        );
        let login = LoginCheck::start(login, probes.clone());
        let start_service = |listen| store::start_service(options, output, listen, reporter);
        let store_service = listen.map(start_service).transpose()?;
        if let Some((probes, service)) = probes.as_ref().zip(store_service.as_ref()) {
            probes.add_store_service(&service.health());
        }

        // From here on there is something to clean up, so a signal must not end the process.
        let signals = Signals::for_proxy();
        let folder = PrivateFolder::create();
        let admin = admin.and_then(|admin| admin.into_place(folder.as_ref().ok(), &mut envoy));
        let launch = Launch {
            protected,
            is_earlier: self.is_earlier,
            has_fallback,
            awaits_note: self.awaits_note.then(|| Accepted::new(options.allow, &[])),
            // Each change that the user has not accepted is refused before the settings are noted.
            accepted: Code::changes().collect(),
            source: Source::Own(Output {
                name: output.path.display().to_string(),
                output: absolute(&output.path)?,
                settings: options.settings.name.clone().into(),
                served: Served::of(output),
                module: options.module,
            }),
            envoy,
            admin,
            stop: options.stop.clone(),
            folder: folder
                .as_ref()
                .map_err(|error| Obstacle::Machine(error.message.clone())),
            signals,
            probes,
            store_service,
            noting,
            login: Some(login),
            narration: None,
            certificate: None,
            operators: Operators::default(),
        };
        supervise(launch, attempt, reporter)
    }
}
