//! Lets an Envoy's requests finish and be stored, before it stops.
//!
//! `envoy` talks to the admin interface, `plan` decides whether the drain is safe, `work` reads what
//! still runs, and `wait` polls that.

mod envoy;
mod plan;
mod wait;
mod work;

use std::time::Duration;

use idempotency::config::{self, StoreConfig};
use idempotency_manifest::Manifest;
use idempotency_model::envoy::Handovers;

use self::envoy::Envoy;
pub use self::plan::Plan;
use self::wait::Wait;
pub use self::work::Work;
use crate::error::Error;

/// A drain that has passed its checks.
pub struct Drain {
    envoy: Envoy,
    pub plan: Plan,
    pub warnings: Vec<&'static str>,
}

impl Drain {
    /// Runs every check, and changes nothing.
    pub fn prepare(address: &str, keep_open: &[String]) -> Result<Self, Error> {
        let envoy = Envoy::connect(address)?;
        let manifest = envoy.configuration()?;
        let handovers = Handovers {
            manifest: &manifest,
            endpoints: envoy.endpoints()?,
        };

        let plan = Plan::new(&handovers, keep_open)?;
        Work::read(&envoy.stats()?, &plan).map_err(|missing| plan::refusal(&[missing]))?;

        Ok(Self {
            warnings: warnings(&envoy, &manifest),
            envoy,
            plan,
        })
    }

    pub fn close_listeners(&self) -> Result<(), Error> {
        self.envoy.close_inbound_listeners()
    }

    /// Waits until nothing runs, and returns the number of idle connections that remain.
    pub fn wait(
        &self,
        timeout: Duration,
        on_progress: &mut dyn FnMut(&Work, Duration),
    ) -> Result<u64, Error> {
        let mut wait = Wait {
            envoy: &self.envoy,
            plan: &self.plan,
            timeout,
            on_progress,
        };
        wait.finish()
    }

    pub fn stop_envoy(&self) -> Result<(), Error> {
        self.envoy.stop()
    }
}

fn warnings(envoy: &Envoy, manifest: &Manifest) -> Vec<&'static str> {
    let mut warnings = Vec::new();

    if !envoy.closes_connections_at_once {
        warnings.push(
            "this Envoy runs without --drain-strategy immediate, so busy connections may stay open for minutes. The \
             drain succeeds only once all have closed",
        );
    }

    let has_embedded_store = manifest
        .filters
        .iter()
        .filter_map(|filter| config::load(&filter.plugin.json).ok())
        .any(|config| matches!(config.store, StoreConfig::SharedData(_)));
    if has_embedded_store {
        warnings.push("the embedded store loses its records when Envoy stops, so retries of earlier requests will run again");
    }

    warnings
}
