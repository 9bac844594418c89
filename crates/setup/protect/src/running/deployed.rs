//! Finds out what is deployed.

use std::net::SocketAddr;

use envoy_yaml::{File, Lookup, Set, Span};
use idempotency_check::{Code, Finding, Severity};
use idempotency_settings::{EnvoySection, StoreSettings};

use super::envoy::{RunningEnvoy, is_closed};
use super::hidden_values::with_hidden_values;
use super::store_service::{ask_for_digest, store_digest};
use crate::admin::admin_url;
use crate::error::Error;
use crate::folder::files::Files;
use crate::notes::Notes;
use crate::protected::Protected;

const OFFLINE: &str = "you passed --offline";
const NO_ADMIN: &str = "Envoy has no admin interface with a fixed address";

/// What answers at the folder's addresses. Each error is a clause that says why nothing is known.
pub struct Deployed {
    /// The admin interface of the last output, or else that of the new one.
    pub admin_url: Option<String>,
    envoy: Result<RunningEnvoy, String>,
    /// Whether it has asked, and nothing listens at the admin address.
    pub is_envoy_absent: bool,
    is_envoy_outdated: bool,
    /// `None` if the settings need no store service.
    store_service: Option<Result<StoreService, String>>,
}

struct StoreService {
    address: SocketAddr,
    serves: ServedStore,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServedStore {
    OfSettings,
    /// The settings name a new store, which `serve-store` takes only from the new output.
    OfLastOutput,
    Other,
}

impl Deployed {
    /// Asks Envoy and the store service, unless `is_offline`.
    pub fn find(section: &EnvoySection, files: &Files, next: &Protected, is_offline: bool) -> Self {
        let last_admin = files.last.as_ref().and_then(Protected::admin_address);
        let mut urls: Vec<String> = [last_admin, next.admin_address()]
            .into_iter()
            .flatten()
            .filter_map(|address| admin_url(address, &section.folder))
            .collect();
        urls.dedup();

        if is_offline {
            return Self {
                admin_url: urls.first().cloned(),
                envoy: Err(OFFLINE.to_owned()),
                is_envoy_absent: false,
                is_envoy_outdated: false,
                store_service: None,
            };
        }

        let service_address = section.store.service;
        let store_service =
            service_address.map(|address| StoreService::ask(address, section, files));
        let envoy = first_envoy(&urls);
        let is_envoy_outdated = envoy
            .as_ref()
            .is_ok_and(|envoy| files.is_module_new || !has_same_inputs(&envoy.dump, &next.file));
        Self {
            admin_url: urls.first().cloned(),
            is_envoy_absent: envoy.is_err() && urls.iter().all(|url| is_closed(url)),
            envoy,
            is_envoy_outdated,
            store_service,
        }
    }

    pub fn envoy(&self) -> Option<&RunningEnvoy> {
        self.envoy.as_ref().ok()
    }

    /// The address and the configuration of the protected Envoy, in the form of the `last` output.
    pub(crate) fn dump(&self, last: Option<&Protected>) -> Result<Option<(&str, Set)>, Error> {
        let Some(envoy) = self.protected_envoy() else {
            return Ok(None);
        };

        let tree = Set::from_file(with_hidden_values(&envoy.dump, last), Lookup::Among(&[]))?;
        Ok(Some((&envoy.address, tree)))
    }

    /// The running Envoy, unless it lacks the filter, as before a first deployment.
    pub fn protected_envoy(&self) -> Option<&RunningEnvoy> {
        self.envoy.as_ref().ok().filter(|envoy| envoy.has_filter())
    }

    /// The running Envoy, if it lacks the new output.
    pub fn outdated_envoy(&self) -> Option<&RunningEnvoy> {
        self.envoy.as_ref().ok().filter(|_| self.is_envoy_outdated)
    }

    /// Whether a running store service is known to serve another store than the settings name.
    pub fn serves_other_store(&self) -> bool {
        matches!(&self.store_service, Some(Ok(service)) if service.serves != ServedStore::OfSettings)
    }

    /// The finding that `next` would enforce while the store service has a store that it will drop at
    /// its next restart.
    pub(crate) fn other_store(&self, next: &Protected) -> Option<Finding> {
        let service = self.store_service.as_ref()?.as_ref().ok()?;
        if service.serves != ServedStore::Other || !next.is_enforcing() {
            return None;
        }

        let message = format!(
            "the store service at {} serves a different store than envoy.store. When the store service next restarts, \
             it switches to envoy.store, which won't have the records that Envoy has written until then. Retries of \
             those requests would run again",
            service.address
        );
        let advice = "if no Envoy enforces a rule yet, restart `idempotency run` or `serve-store`, and run this command again. \
            Otherwise, your records are in the store that the store service uses now, so set envoy.store to that store, and pass \
            --allow changed-store. If this store service belongs to another environment, pass --offline";
        let at = ("", Span::NONE);
        Some(Finding::new(
            Severity::Error,
            Code::ChangedStore,
            at,
            message,
            advice.to_owned(),
        ))
    }

    /// Says in one line what the result was not compared with. `None` if all was compared.
    pub fn describe_gaps(&self, files: &Files) -> Option<String> {
        let output = files.output.display();
        let service_gap = self
            .store_service
            .as_ref()
            .and_then(|service| service.as_ref().err());
        let is_first_run = files.last.is_none() && files.earlier_output.is_none();

        match (&self.envoy, service_gap) {
            _ if is_first_run && self.protected_envoy().is_none() => Some(format!(
                "{output} is missing or empty, so this is a first run, and there is no earlier output to compare \
                 with"
            )),
            (Err(why), _) => Some(format!(
                "{why}, so the new configuration is compared only with the previous {output}. If that file is not the \
                 one that is deployed, an unsafe change can go unnoticed"
            )),
            (Ok(_), Some(why)) => Some(format!(
                "{why}. Before Envoy uses the store service, make sure that it serves the store in envoy.store"
            )),
            (Ok(_), None) => None,
        }
    }
}

impl StoreService {
    fn ask(address: SocketAddr, section: &EnvoySection, files: &Files) -> Result<Self, String> {
        let served = ask_for_digest(address)?;
        let is_served = |settings: &StoreSettings| {
            let store = settings.store(&section.folder);
            store.is_ok_and(|store| store_digest(&store) == served)
        };

        let last_store = files.last.as_ref().and_then(Protected::store);
        let serves = if is_served(&section.store) {
            ServedStore::OfSettings
        } else if last_store.is_some_and(is_served) {
            ServedStore::OfLastOutput
        } else {
            ServedStore::Other
        };
        Ok(Self { address, serves })
    }
}

/// Whether both have the filter's same settings. Outputs with notes also tell an edit of the user's
/// Envoy file.
fn has_same_inputs(dump: &File, result: &File) -> bool {
    let settings = |file: &File| Some(file.plugin(None).ok()?.as_written().to_json());

    settings(dump) == settings(result) && Notes::agree(dump, result, Notes::has_inputs_of)
}

/// The Envoy at the first of these admin addresses that answers.
fn first_envoy(urls: &[String]) -> Result<RunningEnvoy, String> {
    let mut first_error = None;

    for url in urls {
        match RunningEnvoy::ask(url) {
            Ok(envoy) => return Ok(envoy),
            Err(why) => first_error = first_error.or(Some(why.message)),
        }
    }

    Err(first_error.unwrap_or(NO_ADMIN.to_owned()))
}
