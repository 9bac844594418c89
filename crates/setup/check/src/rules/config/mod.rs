//! Checks the plugin configuration, and that the set has a filter and its module.

pub mod forgeable_scope;
pub mod module_path;
pub mod path_mistakes;
pub mod presence;
pub mod record_format;
pub mod rules;
pub mod slow_release;
pub mod statuses;

use std::net::SocketAddr;

use envoy_templates::run::Trust;
use envoy_yaml::{File, InputError};
use idempotency::config::{Config, ConfigWarning};

use crate::report::allow::{allowed_by_comments, is_allowed};
use crate::report::{Finding, Report, Severity};

/// Lists the mistakes in the rules' paths and statuses, for the commands that run no other checks.
pub fn rule_warnings(config: &Config) -> Vec<ConfigWarning> {
    let mut warnings = path_mistakes::warnings(config);
    warnings.extend(statuses::warnings(config));
    warnings
}

/// Lists the findings that `run` warns of, without those that the file's comments allow. `config`
/// is the file's configuration as `run` has completed it.
pub fn run_warnings(
    file: &File,
    config: &Config,
    listen: SocketAddr,
    trust: &Trust,
) -> Result<Vec<Finding>, InputError> {
    let manifest = file.manifest()?;
    let Some(filter) = manifest.filters.first() else {
        return Ok(Vec::new());
    };

    let mut report = Report::default();
    record_format::check(filter, config, &mut report);
    slow_release::check(filter, config, &mut report);

    let has_proxy = matches!(trust, Trust::LoopbackAnd(_));
    if !has_proxy && !listen.ip().to_canonical().is_loopback() {
        // `run` removes a forwarding header, or has its own warning of it.
        let skips_forwarded = true;
        forgeable_scope::check_public_address(
            &listen.to_string(),
            skips_forwarded,
            filter,
            config,
            &mut report,
        );
    }

    let allowed = allowed_by_comments(&file.bytes);
    let mut warnings = report.findings;
    warnings.retain(|finding| {
        finding.severity == Severity::Warning && !is_allowed(finding, &file.name, &allowed)
    });
    Ok(warnings)
}
