//! Hosts the store service, through which Envoy reaches a database or a replicated Redis.

use std::path::Path;
use std::sync::Arc;

use idempotency_redis_client::Redis;
use idempotency_settings as settings;
use idempotency_sql_store::{Marker, NEW_STORE_RISK, Purpose};
use idempotency_store_service::{Endpoint, HealthSource, Hosted, Settings, Store};

use crate::Error;
use crate::database::{Database, store_marker};
use crate::event::{Event, Reporter};

/// It serves until it is dropped.
pub struct StoreService {
    /// It ends before its database is closed.
    hosted: Hosted,
    pub database: Option<Database>,
    /// Why the database doesn't work, as last reported.
    outage: Option<String>,
}

/// What can say that a database has had a table.
#[derive(Clone, Copy)]
pub enum Witness<'a> {
    /// The settings that have named it, beside which its marker is kept.
    Settings(&'a Path),
    /// A marker that the chart mounts.
    Mounted(&'a Path),
}

/// Opens the store of a service that listens on a port, and logs where its records are. A database
/// stays open until the second value is dropped.
pub fn open(
    store: &settings::Store,
    min_replicas: u32,
    witness: Option<Witness<'_>>,
) -> Result<(Store, Option<Database>), Error> {
    let options = match store {
        settings::Store::Redis(redis) => {
            let redis = Redis::start(redis.access()?, min_replicas);
            let redis = redis.map_err(|error| Error::usage(error.to_string()))?;
            return Ok((Store::Redis(redis), None));
        }
        settings::Store::Database(_) if min_replicas > 0 => {
            return Err(Error::usage(
                "--min-replicas: only for Redis; PostgreSQL has synchronous_standby_names",
            ));
        }
        settings::Store::Database(options) => options,
        settings::Store::Unnamed => {
            return Err(Error::usage(
                "--store or --redis is required: give the URL of PostgreSQL or Redis",
            ));
        }
    };

    let location = &options.location;
    let marker = witness.map(|witness| match witness {
        Witness::Settings(settings) => store_marker(location, Some(settings), None),
        Witness::Mounted(file) => Marker::mounted(location.to_string(), file.to_owned()),
    });
    let database = Database::open(options, Purpose::Service, marker.unwrap_or_default())?;
    if database.is_new {
        log::info!("records are in {location}, in a new table. {NEW_STORE_RISK}");
    } else if !database.is_lost {
        log::info!("records are in {location}");
    }
    for risk in &database.risks {
        log::warn!("the database: {risk}");
    }
    Ok((Store::Database(database.engine.clone()), Some(database)))
}

impl StoreService {
    pub fn start(
        endpoint: &Endpoint,
        (store, database): (Store, Option<Database>),
        settings: Settings,
    ) -> Result<Self, Error> {
        let hosted = Hosted::start(endpoint, store, settings)
            .map_err(|error| Error::usage(format!("can't start the store service: {error}")))?;

        Ok(Self {
            hosted,
            database,
            outage: None,
        })
    }

    pub fn health(&self) -> Arc<dyn HealthSource> {
        self.hosted.health()
    }

    /// Reports the database's new risks, and the start or the end of an outage.
    pub fn report(&mut self, reporter: &dyn Reporter) {
        let Some(Database { engine, .. }) = &self.database else {
            return;
        };
        for risk in engine.take_new_risks() {
            reporter.event(Event::Warning(&format!("the store: {risk}")));
        }

        let outage = engine.trouble().map(|error| error.message);
        if outage == self.outage {
            return;
        }
        match &outage {
            Some(why) => reporter.event(Event::Warning(&format!(
                "{why}; under an enforced rule, requests with a new key get 503"
            ))),
            None => reporter.event(Event::StoreRecovered),
        }
        self.outage = outage;
    }
}
