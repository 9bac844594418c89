//! The store of `init --envoy`: its settings under `envoy`, and its size.

use std::path::PathBuf;
use std::time::Duration;

use envoy_templates::defaults::Size;
use envoy_templates::quotas::Quotas;
use envoy_templates::starter::{Memory, Preamble, RunSetting};
use idempotency::config::QUOTA_RECORDS;
use idempotency_add_filter::Survey;
use idempotency_settings::{EMBEDDED, StoreOptions, StoreSettings};
use idempotency_sql_store::ServerKind;
use serde_json::json;

use super::private;
use super::section::unused_address;
use crate::commands::init::{Args, MAX_RECORDS};
use crate::exit::Failure;

const CHOICES: &str = "redis://HOST:PORT or postgres://USER@HOST/DATABASE. For a trial, pass `--store embedded`, which keeps \
                       the records in Envoy's memory";

/// The store must hold `rate` new keys per second for the time `span`.
#[derive(Clone, Copy)]
pub struct Demand {
    pub rate: u32,
    pub span: Duration,
    pub record_ttl: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreChoice {
    Embedded,
    Redis,
    Sql(ServerKind),
}

/// The top of the file, whose section `envoy` has only the settings of the store. Whether those fit
/// together is for the reader of the section to say.
pub fn preamble(args: &Args, survey: &Survey, demand: Demand) -> Result<Preamble, Failure> {
    let options = &args.store.options;
    let (kind, address) = address(options)?;

    let mut preamble = Preamble::default();
    preamble.envoy.push(address);
    preamble.envoy.extend(access(args)?);

    // Envoy can neither speak to an SQL server nor ask Sentinels.
    if matches!(kind, StoreChoice::Sql(_)) || options.sentinel.is_some() {
        preamble.envoy.push(RunSetting::new(
            "store_service",
            json!(unused_address(
                survey,
                StoreSettings::DEFAULT_SERVICE.port()
            )),
            "Envoy reaches the store through the store service, which listens at this address.\n\
             `idempotency run` starts it. If you start Envoy yourself, also start `idempotency serve-store`.",
        ));
        preamble.envoy.push(private::token_setting(&args.file));
    }

    if let Some(limit) = &options.store_limit {
        if !matches!(kind, StoreChoice::Sql(_)) {
            return Err(Failure::usage(
                "--store-limit: with --envoy, this option is only for PostgreSQL, not for Redis or the embedded store. \
                 Leave it out, and pass --rate with the number of new keys per second that you expect",
            ));
        }
        if args.rate.is_some() {
            return Err(Failure::usage(
                "--rate and --store-limit both set the size of the store, so leave out one of them",
            ));
        }
        let about = "When the store reaches this size, requests with new keys get 503.";
        preamble
            .envoy
            .push(RunSetting::new("store_limit", json!(limit), about));
        return Ok(preamble);
    }

    match kind {
        StoreChoice::Embedded => preamble.memory = Some(memory(demand)?),
        StoreChoice::Redis => preamble.quotas = Some(quotas(demand)?),
        // People monitor their disks, but not a counter inside the filter.
        StoreChoice::Sql(ServerKind::Postgres) if args.has_unlimited_database() => {}
        StoreChoice::Sql(ServerKind::Postgres) => preamble.envoy.push(RunSetting::new(
            "store_limit",
            json!(format!("{}MiB", quotas(demand)?.database_mebibytes())),
            "When the store reaches this size, requests with new keys get 503. The size is calculated for one Envoy.\n\
             `idempotency protect` prints how many new keys per second it is enough for.",
        )),
    }
    Ok(preamble)
}

/// The setting `store`. No error repeats the address, because it may have a password.
fn address(options: &StoreOptions) -> Result<(StoreChoice, RunSetting), Failure> {
    let urls = match (&options.store, options.redis.as_slice()) {
        (None, []) => {
            return Err(Failure::usage(format!(
                "--envoy needs --store. Pass {CHOICES}"
            )));
        }
        (Some(_), [_, ..]) => {
            return Err(Failure::usage(
                "--store and --redis both specify a store, so leave out one of them",
            ));
        }
        (Some(word), []) if word == EMBEDDED => {
            let about = "Use the embedded store only for a trial. It keeps the records in the memory of one Envoy,\n\
                         so a retry runs again after a restart, or if it reaches another Envoy.";
            return Ok((
                StoreChoice::Embedded,
                RunSetting::new("store", json!(word), about),
            ));
        }
        (Some(file), []) if !file.contains("://") => {
            return Err(Failure::usage(format!(
                "--store: you can't use SQLite with --envoy, because only `run` creates its file. Pass {CHOICES}"
            )));
        }
        (Some(url), []) => vec![url.clone()],
        (None, lists) => redis_urls(lists),
    };

    let server = urls.iter().find_map(|url| ServerKind::from_url(url));
    let kind = server.map_or(StoreChoice::Redis, StoreChoice::Sql);
    let value = match urls.as_slice() {
        [url] => json!(url),
        several => json!(several),
    };

    let about = "The store for the records. All your Envoys must use the same store.\n\
                 Don't put a password into this URL. Save it in a file, and set store_password_file to that file's path.";
    Ok((kind, RunSetting::new("store", value, about)))
}

/// A value of `--redis` may have several addresses, and each may lack its scheme.
pub fn redis_urls(lists: &[String]) -> Vec<String> {
    let with_scheme = |address: &str| {
        if address.contains("://") {
            address.to_owned()
        } else {
            format!("redis://{address}")
        }
    };

    let addresses = lists.iter().flat_map(|list| list.split(','));
    addresses.map(str::trim).map(with_scheme).collect()
}

/// The settings for the login and for the kind of Redis.
fn access(args: &Args) -> Result<Vec<RunSetting>, Failure> {
    let options = &args.store.options;
    if options.redis_client_cert.is_some() {
        return Err(Failure::usage(
            "--redis-client-cert: `protect` has no setting for a client certificate, so log in with a password instead",
        ));
    }
    if options.store_password_file.is_some() && options.redis_password_file.is_some() {
        return Err(Failure::usage(
            "--store-password-file and --redis-password-file both specify a password, so leave out one of them",
        ));
    }

    let path = |path: &PathBuf| json!(args.path_for_file(path).to_string_lossy());
    let password_file = options
        .store_password_file
        .as_ref()
        .or(options.redis_password_file.as_ref());
    let values = [
        ("store_password_file", password_file.map(path)),
        ("cluster", options.cluster.then_some(json!(true))),
        (
            "sentinel",
            options.sentinel.as_ref().map(|name| json!(name)),
        ),
        (
            "redis_user",
            options.redis_user.as_ref().map(|name| json!(name)),
        ),
        ("redis_ca", options.redis_ca.as_ref().map(path)),
    ];

    Ok(values
        .into_iter()
        .filter_map(|(name, value)| Some(RunSetting::new(name, value?, "")))
        .collect())
}

fn memory(demand: Demand) -> Result<Memory, Failure> {
    let size = Size::sustaining(demand.rate, demand.span);
    check_records(size.max_records, MAX_RECORDS)?;

    let per_day = size.keys_per_day(demand.record_ttl);
    let notes = [
        format!(
            "The embedded store is in Envoy's memory. It has room for {per_day} new keys a day, and uses up to max_bytes."
        ),
        "Remove this section when you change envoy.store to Redis or PostgreSQL.".to_owned(),
    ];
    Ok(Memory { size, notes })
}

pub fn quotas(demand: Demand) -> Result<Quotas, Failure> {
    let quotas = Quotas::holding(demand.rate, demand.span, demand.record_ttl);
    check_records(quotas.max_records, *QUOTA_RECORDS.end())?;
    Ok(quotas)
}

fn check_records(records: u64, limit: u64) -> Result<(), Failure> {
    if records > limit {
        return Err(Failure::usage(format!(
            "--rate: this rate needs room for {records} records, but one Envoy can have only {limit}. Lower --rate, \
             which is the rate of a single Envoy, or shorten --record-ttl"
        )));
    }
    Ok(())
}
