//! `idempotency envoy-snippet`: the filter, the links and the clusters for a plugin configuration.

mod args;
mod destination;
mod heading;
mod into;
mod section;
mod store;
mod warnings;

use std::path::Path;

use envoy_templates::address::{Address, Protocol};
use envoy_templates::snippet::{Entries, Snippet};
use envoy_yaml::{File, Loaded};
use idempotency::config::Config;
use idempotency_add_filter::{AdminSettings, Insertion, read_xds_files};
use idempotency_check::{NEEDS_URL, NEEDS_URL_ADVICE, allowed_by_comments};
use idempotency_protect::own::store::KEY_PREFIX_ADVICE;
use idempotency_settings::{
    self as resolved, Client, ConfigFile, Given, Settings, StoreArgs, StoreOptions,
};

pub use self::args::Args;
use self::args::{Build, Topology};
use self::destination::Delivery;
use crate::exit::{Exit, Failure};
use crate::output::Output;

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    destination::check(args)?;
    let _lock = destination::lock(args)?;

    let mut file = ConfigFile::read(&args.file, args.filter.as_deref())?;
    let section = section::take(args, &mut file)?;
    let Loaded { json, config } = match &section {
        Some(section) => section::load(section, &file, output)?,
        None => load(args, &file, output)?,
    };
    if !config.execute_else.is_empty() {
        return Err(Failure::usage(format!(
            "{}: execute_else: `envoy-snippet` makes the execution listeners itself: remove this setting",
            args.file.display()
        )));
    }

    let is_native = is_native_build(args, &config)?;
    let store = match &section {
        Some(section) => section::store(args, section, &config)?,
        None => store::from_args(args, &config, is_native, output)?,
    };
    let module = module_path(args, is_native);
    let upstream = parse_upstream(&args.upstream)?;
    warnings::warn_of_unused_options(args, store.as_ref(), is_native, &upstream, output);

    let filter = Entries {
        config: &config,
        json: &json,
        is_native,
        module: &module,
        skips_uncovered: args.skip_uncovered,
    };
    if let Some(path) = &args.into {
        let mut allowed = allowed_by_comments(&file.file.bytes);
        allowed.extend_from_slice(&args.allow);

        let bootstrap = File::read(path)?;
        let insertion = Insertion {
            xds_files: &read_xds_files(&bootstrap)?,
            filter,
            written_settings: file.plugin.as_written(),
            store,
            store_notes: None,
            admin: AdminSettings::default(),
            listeners: &args.listener,
            vouched: &args.vouch_for,
            allowed: &allowed,
        };
        return into::print(args, &bootstrap, &insertion, output);
    }

    output.warn_of(idempotency_check::rule_warnings(&config));
    warnings::warn_of_missing_parts(args, &config, output);
    let snippet = Snippet {
        filter,
        store,
        upstream,
        ca_file: args.ca_file(),
        port: args.port,
        admin_port: args.admin_port,
    };
    let text = if args.whole {
        snippet.whole()
    } else {
        snippet.excerpt()
    };

    let delivery = Delivery::new(args, &text)?;
    delivery.send(serde_json::Map::new(), output)?;
    Ok(delivery.finish(output))
}

/// Whether the snippet is for the native module. Fails if that build can't use the configured
/// store.
fn is_native_build(args: &Args, config: &Config) -> Result<bool, Failure> {
    let has_url = config.redis().is_some_and(|redis| redis.server.is_some());
    let is_native = args.host.map_or(has_url, |host| host == Build::Native);

    let file = args.file.display().to_string();
    if has_url && !is_native {
        let message =
            "store.redis.url is for the native module: give store.redis.cluster, or --host native";
        return Err(Failure::usage(format!("{file}: {message}")));
    }
    if is_native && !has_url && config.redis().is_some() {
        return Err(Failure::usage(format!(
            "{file}: {NEEDS_URL}; {NEEDS_URL_ADVICE}"
        )));
    }

    Ok(is_native)
}

/// Returns the value of `--module`, or looks for the module of this build.
fn module_path(args: &Args, is_native: bool) -> String {
    match &args.module {
        Some(path) => path.clone(),
        None if is_native => find_module_or_warn("libidempotency.so"),
        None => find_module_or_warn("idempotency.wasm"),
    }
}

fn parse_upstream(text: &str) -> Result<Address, Failure> {
    match Address::verbatim(text, Protocol::Http) {
        Some(address) => Ok(address),
        None => Address::parse_upstream(text)
            .map_err(|why| Failure::usage(format!("--upstream: {why}"))),
    }
}

/// Loads the configuration that the filter gets, and warns of the settings that are left out.
/// `--redis` puts the records into Redis, as it does for `run`.
fn load(args: &Args, file: &ConfigFile, output: &Output) -> Result<Loaded, Failure> {
    let settings = Settings::for_rules(&StoreArgs::default(), file)?;
    output.warn_of(settings.warnings.iter().chain(&file.warning()));

    // With `--into`, or with `--redis` in place of its store, a file that doesn't load on its own
    // is completed below, as under `run`.
    let has_store_as_flag = !args.redis.is_empty() && file.plugin.lacks_store();
    let can_complete = (args.into.is_some() && !names_server(file)) || has_store_as_flag;
    let loaded = match settings.load(file) {
        Err(_) if can_complete => None,
        loaded => Some(loaded?),
    };
    let is_on_database = matches!(settings.store, resolved::Store::Database(_));
    let has_redis = loaded
        .as_ref()
        .is_some_and(|loaded| loaded.config.redis().is_some());
    let moves_to_redis = !args.redis.is_empty()
        && args.topology != Some(Topology::Embedded)
        && (is_on_database || !has_redis);

    let has_store_address = !args.redis.is_empty() || args.store_service.is_some();
    if args.into.is_some() && !has_store_address {
        check_store_of_run(&settings.store)?;
    }
    if file.run.is_some() {
        let stays_on_database = is_on_database && !moves_to_redis;
        print_notes_on_run(args, &settings, stays_on_database);
    }
    if !has_store_address {
        output.warn_of(StoreArgs::unread_variables("envoy-snippet"));
    }

    if !moves_to_redis {
        return match loaded {
            Some(loaded) => Ok(loaded),
            None => Ok(settings.complete(file)?),
        };
    }
    let store = redis_from_flags(args)?;
    Ok(settings.with_store(store).complete(file)?)
}

/// Whether the file has the address of Redis for the native module, which `run` would refuse.
fn names_server(file: &ConfigFile) -> bool {
    let plugin: serde_json::Value = serde_json::from_slice(&file.plugin.json).unwrap_or_default();

    ["/store/redis/url", "/store/redis/urls"]
        .iter()
        .any(|pointer| plugin.pointer(pointer).is_some())
}

/// Says that the field `run` is left out, and what must take its place.
fn print_notes_on_run(args: &Args, settings: &Settings, stays_on_database: bool) {
    let tokens = if settings.options.jwks.is_some() && args.into.is_none() {
        ", and put a jwt_authn filter in front"
    } else {
        ""
    };
    eprintln!(
        "note: the field `run` is left out: give its store and its addresses as options{tokens}. With another store, \
         retries of earlier requests run again. Your Envoy must also do what settings such as tls_cert and \
         forward_key_as did"
    );
    if stays_on_database {
        eprintln!(
            "note: your own Envoy reaches a file or PostgreSQL through `serve-store --store`. {KEY_PREFIX_ADVICE}"
        );
    }
}

/// The store that `--redis` and `--topology` describe.
fn redis_from_flags(args: &Args) -> Result<resolved::Store, Failure> {
    if args.host == Some(Build::Native) {
        return Err(Failure::usage(
            "--redis: the native module has its own client: put the address into store.redis.url",
        ));
    }
    for address in &args.redis {
        store::redis_address(address)?;
    }

    let cluster = match args.topology {
        Some(topology) => topology == Topology::RedisCluster,
        None => args.redis.len() > 1,
    };
    let flags = StoreArgs::from_flags(StoreOptions {
        redis: args.redis.clone(),
        cluster,
        ..StoreOptions::default()
    });
    Ok(Settings::resolve(&Given::from(&flags), None, Client::Service)?.store)
}

/// Fails if the field `run` names a store. Its login and paths are meant for that command, so the
/// user must say how their own Envoy reaches it.
fn check_store_of_run(store: &resolved::Store) -> Result<(), Failure> {
    let options = match store {
        resolved::Store::Unnamed => return Ok(()),
        resolved::Store::Redis(_) => {
            "--redis HOST:PORT, its login with --user and --password-file, and for TLS --tls and --ca".to_owned()
        }
        resolved::Store::Database(_) => format!(
            "--store-service with the address of `serve-store --store`. {KEY_PREFIX_ADVICE}. With --redis HOST:PORT \
             instead, the records stay behind, so retries of earlier requests run again"
        ),
    };
    Err(Failure::usage(format!(
        "the store under `run` is for that command: give Envoy {options}"
    )))
}

/// Looks for the module beside this program, then in `dist/`, and returns its absolute path,
/// because Envoy may have another working directory. Falls back to the relative path in `dist/`.
fn find_module_or_warn(name: &str) -> String {
    let beside = std::env::current_exe()
        .ok()
        .and_then(|program| Some(program.parent()?.join(name)));
    let built = Path::new("dist").join(name);
    let found = beside
        .filter(|path| path.is_file())
        .or_else(|| built.canonicalize().ok());

    let is_wasm = built
        .extension()
        .is_some_and(|extension| extension == "wasm");
    if found.is_none() && is_wasm {
        eprintln!(
            "note: there is no {}: write the module with `idempotency module FILE`, and add --module FILE",
            built.display()
        );
    }
    found.unwrap_or(built).display().to_string()
}
