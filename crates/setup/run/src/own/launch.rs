//! Checks one output, starts its store service, and hands it to the supervisor.

use std::net::SocketAddr;

use envoy_admin::address::Address;
use envoy_admin::drain::check_filter_is_visible;
use idempotency_check::Code;
use idempotency_protect::Obstacle;
use idempotency_protect::folder::LastOutput;

use super::{Options, absolute, store};
use crate::Error;
use crate::event::{Event, Reporter};
use crate::operators::Operators;
use crate::private_folder::PrivateFolder;
use crate::probes::{Closing, Probes};
use crate::process::envoy::Envoy;
use crate::process::{Signals, network};
use crate::source::{Output, Served, Source, remake};
use crate::store::LoginCheck;
use crate::supervisor::{AdminPlace, Attempt, Launch, supervise};

/// Runs Envoy with this `output` until it has ended.
pub fn run(
    options: &Options<'_>,
    output: &LastOutput,
    envoy: &Envoy,
    attempt: &mut Attempt,
    reporter: &dyn Reporter,
) -> Result<(), Error> {
    remake::check_variables(output, options.settings)?;
    let protected = output.protected()?;
    let envoy = remake::with_token(envoy, output)?;

    let listen = store::service_address(options, output)?;
    let admin = admin(output, reporter)?;
    let (probes, service_probes) = assign_admin_listen(options, admin.as_ref(), listen.is_some())?;
    let noting = store::noting(options.store, output, reporter);

    if let Some(admin) = &admin {
        network::check_admin_is_free(admin)?;
    }
    network::check_listeners_are_free(&output.listen_addresses)?;
    let probes = probes.map(Probes::start).transpose()?;
    let _closing = probes.clone().map(Closing);

    let login = store::login(
        options.store,
        output,
        &protected.settings.config,
        listen.is_some(),
    );
    let login = LoginCheck::start(login, probes.clone());
    let start_service =
        |listen| store::start_service(options, output, listen, service_probes, reporter);
    let store_service = listen.map(start_service).transpose()?;
    if let Some((probes, service)) = probes.as_ref().zip(store_service.as_ref()) {
        probes.add_store_service(&service.health());
    }

    // From here on there is something to clean up, so a signal must not end the process.
    let signals = Signals::for_proxy();
    let folder = PrivateFolder::create();
    let launch = Launch {
        protected,
        // `protect` has refused each change that the user has not accepted.
        accepted: Code::ALL
            .iter()
            .copied()
            .filter(|code| code.is_change())
            .collect(),
        source: Source::Own(Output {
            name: output.path.display().to_string(),
            output: absolute(&output.path)?,
            settings: options.settings.name.clone().into(),
            served: Served::of(output),
            module: options.module,
        }),
        envoy,
        admin: admin.map(AdminPlace::At),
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

/// `None`, with a warning, if Envoy has no admin interface at a known address.
fn admin(output: &LastOutput, reporter: &dyn Reporter) -> Result<Option<Address>, Error> {
    let Ok(url) = output.admin() else {
        reporter.event(Event::Warning(&format!(
            "{} has no admin interface at a fixed address, so a stop can't drain Envoy, and blocks the running payments\n  \
             -> give your Envoy's file such an address, and run `idempotency protect`. If that file has no `admin` at all, you \
             can add `admin: unix:admin.sock` under `envoy` instead",
            output.path.display()
        )));
        return Ok(None);
    };

    check_filter_is_visible(&output.file.file).map_err(|error| Error::usage(error.message))?;
    Address::parse(&url).map(Some).map_err(Error::usage)
}

/// Gives the address of `--admin-listen` to the probes of `run`, or to those of the store service.
///
/// Prometheus scrapes an admin interface with a port itself, and would count Envoy's metrics twice.
fn assign_admin_listen(
    options: &Options<'_>,
    admin: Option<&Address>,
    has_store_service: bool,
) -> Result<(Option<SocketAddr>, Option<SocketAddr>), Error> {
    match (options.admin_listen, admin, has_store_service) {
        (None, ..) => Ok((None, None)),
        (address, Some(Address::Socket(_)), _) | (address, Some(Address::Url(_)), false) => {
            Ok((address, None))
        }
        (address, Some(Address::Url(_)) | None, true) => Ok((None, address)),
        (Some(_), None, false) => Err(Error::usage(
            "--admin-listen: `run` reads Envoy's health and metrics from its admin interface, and knows none. Add \
             `admin: unix:admin.sock` under `envoy`, and run `idempotency protect`",
        )),
    }
}
