//! Checks that the Envoy at a folder's admin address is this folder's, and not that of another
//! environment with the same port.

use envoy_yaml::{Filter, Manifest};
use idempotency::config::Config;
use idempotency_check::change::{Deployment, Version, has_other_store};
use idempotency_protect::folder::LastOutput;
use idempotency_protect::running::envoy::RunningEnvoy;

use crate::exit::Failure;

/// Says how the running Envoy differs from the last output. `None` if it has the same store and
/// scopes.
pub fn describe_difference(
    last: &LastOutput,
    envoy: &RunningEnvoy,
) -> Result<Option<String>, Failure> {
    let manifest = last.file.file.manifest()?;
    let Some(expected) = manifest
        .filters
        .iter()
        .find_map(|filter| LoadedFilter::new(&manifest, filter))
    else {
        return Ok(None);
    };

    for filter in &envoy.manifest.filters {
        let Some(running) = LoadedFilter::new(&envoy.manifest, filter) else {
            continue;
        };

        let setting = if has_other_store(running.version(), expected.version()) {
            "store"
        } else if !has_scopes_of(&running.config, &expected.config) {
            "scope"
        } else {
            continue;
        };

        let output = last.path.display();
        return Ok(Some(format!(
            "this Envoy uses a different {setting} than {output}, so its counters say nothing about the \
             configuration in this folder\n    -> don't enforce yet. This may be another environment's \
             Envoy. Start one with {output}, as `idempotency run` does. If this Envoy enforces its \
             rules, don't restart it with that file, because retries of its earlier requests would run \
             again. Or specify the address of an Envoy that runs with that file, which this command \
             then doesn't check"
        )));
    }

    Ok(None)
}

struct LoadedFilter {
    config: Config,
    deployment: Deployment,
}

impl LoadedFilter {
    fn new(manifest: &Manifest, filter: &Filter) -> Option<Self> {
        let config = envoy_yaml::load_deployed(&filter.plugin.json)?;
        let deployment = Deployment::new(manifest, filter, &config);

        Some(Self { config, deployment })
    }

    const fn version(&self) -> Version<'_> {
        Version {
            config: &self.config,
            deployment: &self.deployment,
        }
    }
}

/// Whether each expected rule has the scope of the running rule with its name, or else that of any.
fn has_scopes_of(running: &Config, expected: &Config) -> bool {
    expected.active_rules().all(|rule| {
        match running.active_rules().find(|other| other.name == rule.name) {
            Some(namesake) => namesake.scope == rule.scope,
            None => running
                .active_rules()
                .any(|other| other.scope == rule.scope),
        }
    })
}
