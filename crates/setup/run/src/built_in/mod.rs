//! Prepares a start with the built-in bootstrap, for flags or the section `run`.
//!
//! It checks the store and the ports, and finds an Envoy. `first` plans the configuration, and asks
//! `decide` whether it may start. `files` writes what that configuration names.

mod default_file;
pub mod default_store;
mod files;
mod first;
mod known_store;

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use envoy_admin::address::Address;
use envoy_yaml::File;
use idempotency_check::Code;
pub use idempotency_protect::built_in::Options;
use idempotency_protect::built_in::Rules;
use idempotency_protect::journal::{Note, Service, describe_note_failure};
use idempotency_protect::store::{Redis, acl, risks};
use idempotency_protect::{Accepted, key_prefix};
use idempotency_records::session::PASSWORD;
use idempotency_records::store::Store;
use idempotency_settings as settings;
use idempotency_sql_store::{Location, Purpose};
use idempotency_store_service::{self as service, Endpoint};

use self::default_file::DefaultFile;
pub use self::default_file::default_file_of_port;
use self::files::Files;
use self::first::First;
pub use self::known_store::{Fact, KnownStore};
use crate::database::{Database, store_marker};
use crate::event::Reporter;
use crate::narrator::Subject;
use crate::operators::Operators;
use crate::private_folder::PrivateFolder;
use crate::probes::Probes;
use crate::process::arguments::ADMIN_ADDRESS_PATH;
use crate::process::envoy::Envoy;
use crate::process::{Signals, network};
use crate::source::{self, Source};
use crate::store::{Noting, StoreService};
use crate::supervisor::{AdminPlace, Attempt, Certificate, Launch, StopOptions, supervise};
use crate::watch::Watch;
use crate::{Error, envoy_binary};

const OUTAGE: &str = "the store doesn't answer, so covered requests get 503 until it is back";
/// How long the console, the settler and the note wait for a database.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(5);

/// What only a start needs to know.
pub struct Choices {
    /// Whether nothing has named the store, so that it is the file of [`default_store`].
    pub has_default_store: bool,
    /// Whether the user confirms that other upstreams in the store's note are this application too.
    pub is_same_application: bool,
}

/// Runs Envoy with the filter's settings in `file`, and with this Wasm `module`, until it has ended.
pub fn run(
    mut options: Options,
    choices: &Choices,
    file: &File,
    module: &[u8],
    reporter: &dyn Reporter,
) -> Result<(), Error> {
    let accepted = Accepted::new(&options.allow, &[file]);
    let mut has_outage = false;
    let mut redis = None;
    if let settings::Store::Redis(store) = &mut options.settings.store {
        let unasked = Redis::unasked(store.login()?);
        let records = Store::Redis(Box::new(unasked.store.clone()));
        let known = KnownStore::new(&records, &options.proxy.upstream);

        let connected = redis.insert(match Redis::connect(store.login()?) {
            Err(_) if known.has_outage() => {
                has_outage = true;
                unasked
            }
            connected => connected?,
        });
        store.is_cluster = connected.is_cluster;
        // Accepting that finding confirms a setting, so it needs no further warning.
        let findings = &mut connected.primaries.findings;
        findings.retain(|risk| risk.code != Code::StoreDurability || !accepted.covers_risk(risk));
        options.store_findings = connected.primaries.all_findings(false);
    }
    let options = &options;
    let redis = redis.as_ref();
    let proxy = &options.proxy;
    let probes = proxy.probes.map(Probes::start).transpose()?;

    // Before Envoy reads the files, so that no change is missed.
    let certificate = proxy.tls.clone().map(Certificate::watch);
    let mut rules = Rules::load(file, options)?;
    acl::check(redis.filter(|_| !has_outage), &rules.settings.config)?;

    let records = records(options, redis);
    let operators = Operators::prepare(proxy, records.as_ref())?;
    network::check_free(proxy.listen, proxy.admin)?;
    network::check_no_loop(proxy.listen, &proxy.upstream)?;
    let binary = envoy_binary::find_or_install(&|event| reporter.event(event))?;

    // A file has no outage, and no other upstream.
    let server = records.as_ref().filter(|store| {
        !matches!(
            store,
            Store::Database {
                location: Location::File(_),
                ..
            }
        )
    });
    let known = server.map(|store| KnownStore::new(store, &proxy.upstream));
    let knows = |fact| known.as_ref().is_some_and(|known| known.has(fact));
    // After the checks above, so that a start that fails them leaves no new file.
    let database = match open_database(options, choices, Purpose::Run) {
        Err(_) if known.as_ref().is_some_and(KnownStore::has_outage) => {
            has_outage = true;
            open_database(options, choices, Purpose::Service)?
        }
        opened => opened?,
    };

    let service = Service::of_upstream(
        &proxy.upstream,
        proxy.listen.port(),
        options.path.as_deref(),
    );
    // A store that doesn't answer refuses nothing yet.
    let note = records.as_ref().zip(key_prefix(&rules.settings.config));
    let (note, warning) = match note
        .map(|(store, prefix)| Note::read(store, prefix, Some(&service)))
    {
        Some(Err(_)) if has_outage => (None, Some(OUTAGE.to_owned())),
        // A lost file has a warning of its own, and needs a restart.
        Some(Err(_)) if database.as_ref().is_some_and(|database| database.is_lost) => (None, None),
        Some(Err(error)) => (None, Some(describe_note_failure(&error))),
        note => (note.and_then(Result::ok), None),
    };
    if let Some((note, store)) = note.as_ref().zip(records.as_ref()) {
        if !choices.is_same_application
            && !knows(Fact::SameApplication)
            && note.has_only_other_upstreams(&service, &rules.settings.config)
        {
            return Err(other_application(store));
        }
        // A database that is in use warns of its risks itself.
        if redis.is_none()
            && !knows(Fact::Started)
            && note.noted(&service, &rules.settings).is_empty()
        {
            rules.risks.extend(risks(store, false).unwrap_or_default());
        }
    }

    // From here on there is something to clean up, so a signal must not end the process.
    let signals = Signals::for_proxy();
    let folder = PrivateFolder::create()?;
    let files = Files::new(&folder, proxy, redis, &binary, module)?;
    let first = First {
        options,
        file,
        files: &files,
        service: &service,
        accepted: &accepted,
        has_started: knows(Fact::Started),
    };
    let copy = known
        .as_ref()
        .and_then(|known| known.copy(proxy.listen.port()));
    let note = note.or_else(|| Some(Note::of_copy(std::fs::read_to_string(copy.as_ref()?).ok()?)));
    let mut start = first.choose(rules, note.as_ref())?;
    let awaits_note = warning.is_some().then(|| accepted.clone());
    start.rules.warnings.extend(warning);

    if let Some(known) = known {
        let facts = [
            (Fact::Started, true),
            (
                Fact::SingleServer,
                !redis.is_some_and(|redis| redis.is_cluster),
            ),
            (Fact::SameApplication, choices.is_same_application),
        ];
        for (fact, _) in facts.into_iter().filter(|(_, holds)| *holds) {
            known.remember(fact);
        }
    }

    let noting = records.map(|store| Noting {
        name: redis.map_or_else(
            || store.name(),
            |redis| format!("Redis at {}", redis.address),
        ),
        store,
        is_lost: database.as_ref().is_some_and(|database| database.is_lost),
    });
    let serve = |database: Database| {
        let store = service::Store::Database(database.engine.clone());
        // The socket is in a private folder, so it needs no token.
        let endpoint = Endpoint::Socket(start.envoy.paths.store_socket.clone());
        StoreService::start(
            &endpoint,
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
        awaits_note,
        is_earlier: start.is_earlier,
        has_fallback: None,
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
            file,
            options,
            redis,
            service,
            copy,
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

fn other_application(store: &Store) -> Error {
    Error::refused(format!(
        "another upstream already has records in {}, under the same namespace. If two applications share a namespace, a \
         client of one can get the other's response, and its payment is never made\n  \
         -> for another application, pass another --store, or write its settings with `idempotency init --namespace NAME`\n  \
         -> if this is the same application at a further or a new address, start this command once with --same-application",
        store.name()
    ))
}

fn open_database(
    options: &Options,
    choices: &Choices,
    purpose: Purpose,
) -> Result<Option<Database>, Error> {
    let settings::Store::Database(database) = &options.settings.store else {
        return Ok(None);
    };

    // Settings from standard input have no folder.
    let file = options.path.as_deref().filter(|file| file.is_file());
    let upstream = options.proxy.upstream.to_string();
    let marker = store_marker(&database.location, file, Some(&upstream));
    let default_file = match &database.location {
        Location::File(path) if choices.has_default_store => {
            Some(DefaultFile::new(path, options.proxy.listen, file))
        }
        Location::File(_) | Location::Postgres(_) => None,
    };

    // No file is created in the place of a lost one.
    if let Some(default_file) = default_file.as_ref().filter(|_| !marker.exists()) {
        default_file.check_if_new()?;
    }
    let database = Database::open(database, purpose, marker)?;
    if let Some(default_file) = default_file {
        default_file.note_users();
    }
    Ok(Some(database))
}

/// Envoy's number of workers, and how it logs.
fn envoy_arguments(admin_file: &Path) -> Vec<OsString> {
    // Unlike Envoy's own count, this one respects the limits of a container.
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let options: [(&str, OsString); 6] = [
        (ADMIN_ADDRESS_PATH, admin_file.into()),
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
