//! Prepares a start with the built-in bootstrap, for flags or the section `run`.
//!
//! It checks the store and the ports, and finds an Envoy. `first` plans the configuration, and asks
//! `decide` whether it may start. `files` writes what that configuration names.

pub mod default_store;
mod files;
mod first;

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use envoy_admin::address::Address;
use envoy_yaml::File;
use idempotency_check::Code;
pub use idempotency_protect::built_in::Options;
use idempotency_protect::built_in::Rules;
use idempotency_protect::journal::{Note, Service};
use idempotency_protect::store::{Redis, acl};
use idempotency_protect::{Accepted, key_prefix};
use idempotency_records::session::PASSWORD;
use idempotency_records::store::Store;
use idempotency_settings as settings;
use idempotency_sql_store::Purpose;
use idempotency_store_service::{self as service, Endpoint};

use self::files::Files;
use self::first::First;
use crate::database::{Database, store_marker};
use crate::event::Reporter;
use crate::narrator::Subject;
use crate::operators::Operators;
use crate::private_folder::PrivateFolder;
use crate::probes::Probes;
use crate::process::envoy::Envoy;
use crate::process::{Signals, network};
use crate::source::{self, Source};
use crate::store::{Noting, StoreService};
use crate::supervisor::{AdminPlace, Attempt, Certificate, Launch, StopOptions, supervise};
use crate::watch::Watch;
use crate::{Error, envoy_binary};

/// How long the console, the settler and the note wait for a database.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The findings that `--allow` can accept.
pub fn allowable() -> impl Iterator<Item = Code> {
    use Code::{ScopeForgeable, StoreEviction, StorePersistence};

    let is_risk = |code: &Code| [ScopeForgeable, StoreEviction, StorePersistence].contains(code);
    Code::ALL
        .iter()
        .copied()
        .filter(move |code| code.is_change() || is_risk(code))
}

/// Runs Envoy with the filter's settings in `file`, and with this Wasm `module`, until it has ended.
pub fn run(
    mut options: Options,
    file: &File,
    module: &[u8],
    reporter: &dyn Reporter,
) -> Result<(), Error> {
    let mut redis = None;
    if let settings::Store::Redis(store) = &mut options.settings.store {
        let connected = redis.insert(Redis::connect(store.login()?)?);
        store.is_cluster = connected.is_cluster;
        options
            .store_findings
            .clone_from(&connected.primaries.findings);
    }
    let options = &options;
    let redis = redis.as_ref();
    let proxy = &options.proxy;
    let probes = proxy.probes.map(Probes::start).transpose()?;

    // Before Envoy reads the files, so that no change is missed.
    let certificate = proxy.tls.clone().map(Certificate::watch);
    let rules = Rules::load(file, options)?;
    acl::check(redis, &rules.settings.config)?;

    let records = records(options, redis);
    let operators = Operators::prepare(proxy, records.as_ref())?;
    network::check_free(proxy.listen, proxy.admin)?;
    network::check_no_loop(proxy.listen, &proxy.upstream)?;
    let binary = envoy_binary::find_or_install(&|event| reporter.event(event))?;

    // After those checks, so that a start that fails them leaves no new file.
    let database = open_database(options)?;
    let service = Service::of_upstream(&proxy.upstream, options.path.as_deref());
    // A store that doesn't answer refuses nothing. The attempt to write the note warns of it.
    let note = records.as_ref().zip(key_prefix(&rules.settings.config));
    let note = note.and_then(|(store, prefix)| Note::read(store, prefix, Some(&service)).ok());

    // From here on there is something to clean up, so a signal must not end the process.
    let signals = Signals::for_proxy();
    let folder = PrivateFolder::create()?;
    let files = Files::new(&folder, proxy, redis, &binary, module)?;
    let accepted = Accepted::new(&options.allow, &[file]);
    let first = First {
        options,
        file,
        files: &files,
        service: &service,
        accepted: &accepted,
    };
    let start = first.choose(rules, note.as_ref())?;

    let noting = records.map(|store| Noting {
        name: redis.map_or_else(
            || store.name(),
            |redis| format!("Redis at {}", redis.address),
        ),
        store,
        is_lost: database.as_ref().is_some_and(|database| database.is_lost),
        has_checked_start: true,
    });
    let serve = |database: Database| {
        let store = service::Store::Database(database.engine.clone());
        // The socket is in a private folder, so it needs no token.
        let endpoint = Endpoint::Socket(start.envoy.paths.store_socket.clone());
        StoreService::start(
            &endpoint,
            None,
            (store, Some(database)),
            service::Settings::default(),
        )
    };
    let store_service = database.map(serve).transpose()?;

    let admin_file = folder.path("admin-address");
    let password = redis.and_then(Redis::password);
    let launch = Launch {
        protected: start.protected,
        accepted: accepted.changes(),
        envoy: Envoy {
            binary,
            folder: ".".into(),
            arguments: envoy_arguments(&admin_file),
            environment: Vec::from_iter(
                password.map(|text| (PASSWORD.to_owned(), text.to_owned())),
            ),
        },
        admin: Some(match proxy.admin {
            Some(_) => AdminPlace::InFile(admin_file),
            None => AdminPlace::At(Address::Socket(start.envoy.paths.admin_socket.clone())),
        }),
        narration: Some(Subject {
            proxy,
            redis,
            rules: start.rules,
            max_connections: start.envoy.max_connections,
        }),
        source: Source::BuiltIn(source::Settings {
            name: &file.name,
            options,
            redis,
            service,
            envoy: start.envoy,
            watch: options
                .path
                .as_deref()
                .and_then(|path| Watch::new(path, file.bytes.clone())),
        }),
        certificate,
        stop: StopOptions::default(),
        folder: Ok(&folder),
        signals,
        probes,
        store_service,
        noting,
        login: None,
        operators,
    };
    supervise(launch, &mut Attempt::default(), reporter)
}

/// The store that has the records. `None` if they are in Envoy's memory.
fn records(options: &Options, redis: Option<&Redis>) -> Option<Store> {
    match &options.settings.store {
        settings::Store::Database(database) => Some(Store::Database {
            location: database.location.clone(),
            timeout: DATABASE_TIMEOUT,
        }),
        settings::Store::Redis(_) | settings::Store::Unnamed => {
            Some(Store::Redis(Box::new(redis?.store.clone())))
        }
    }
}

fn open_database(options: &Options) -> Result<Option<Database>, Error> {
    let settings::Store::Database(database) = &options.settings.store else {
        return Ok(None);
    };

    // Settings from standard input have no folder.
    let file = options.path.as_deref().filter(|file| file.is_file());
    let marker = store_marker(&database.location, file.and_then(Path::parent));
    Database::open(database, Purpose::Run, marker).map(Some)
}

/// Envoy's number of workers, and how it logs.
fn envoy_arguments(admin_file: &Path) -> Vec<OsString> {
    // Unlike Envoy's own count, this one respects the limits of a container.
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let options: [(&str, OsString); 6] = [
        ("--admin-address-path", admin_file.into()),
        ("--concurrency", workers.to_string().into()),
        ("--file-flush-interval-msec", "50".into()),
        ("--log-level", "error".into()),
        ("--component-log-level", "wasm:warn,config:warn".into()),
        ("--log-format", "%v".into()),
    ];

    options
        .into_iter()
        .flat_map(|(name, value)| [name.into(), value])
        .collect()
}
