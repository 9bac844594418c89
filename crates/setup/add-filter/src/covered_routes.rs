//! What `init --envoy` must know of the routes that its draft of the rules covers.

use std::collections::BTreeSet;

use envoy_model::meaning::TokenDemand;
use envoy_model::paths::cluster_choice::choosing_headers;
use envoy_model::paths::overlap::RuleSet;
use envoy_templates::scope_parts;
use envoy_yaml::File;
use idempotency::config::{Config, ScopePart};

use crate::diagnostic::Error;
use crate::{listeners, source};

/// The facts about the covered routes that decide the scope and the fingerprint.
#[derive(Debug)]
pub struct CoveredRoutes {
    /// Whether some rules have a credential in their scope, and each of their requests needs a token.
    pub has_token_beside_credential: bool,
    /// The headers, in lower case, by whose exact value the routes choose a cluster. Those from which
    /// a filter reads a credential are left out.
    pub choosing_headers: BTreeSet<String>,
}

impl CoveredRoutes {
    /// Reads a bootstrap. `listeners` are those to protect.
    pub fn from_file(file: &File, listeners: &[String], config: &Config) -> Result<Self, Error> {
        let manifest = source::check_and_trim(file)?.manifest()?;
        let managers = listeners::select(&manifest, listeners)?;

        let with_credential = RuleSet::filtered(config, |rule| {
            scope_parts(rule).iter().any(ScopePart::is_credential)
        });
        let demand = managers
            .iter()
            .map(|manager| TokenDemand::find(&manifest, *manager, config, &with_credential))
            .max();

        let mut headers = BTreeSet::new();
        for table in managers
            .iter()
            .flat_map(|manager| manager.possible_tables(&manifest))
        {
            headers.extend(choosing_headers((&table.node).into(), config));
        }
        for filter in managers.iter().flat_map(|manager| manager.http_filters()) {
            for name in filter.credential_headers() {
                headers.remove(&name.to_ascii_lowercase());
            }
        }

        Ok(Self {
            has_token_beside_credential: demand == Some(TokenDemand::Always),
            choosing_headers: headers,
        })
    }
}
