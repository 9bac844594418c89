//! Leaves `wait_for_service` out where outlier detection would make an outage longer with it.

use envoy_config::timeouts::WAIT_FOR_SERVICE_COMMENT;
use idempotency::config::Config;
use idempotency_insert::find_total_ejections;
use idempotency_manifest::File;

use super::Args;
use crate::exit::Failure;
use crate::generated::insertion;
use crate::output::Output;

const CONSEQUENCE: &str = "The probes and tries of waiting requests could eject a host just as it comes back, so \
    these settings leave out wait_for_service, and requests get 503 at once while your service restarts\n  -> to let \
    them wait, give the cluster a health check, and add `wait_for_service: 10s` to each detached rule. See \
    docs/operate/restart.md#several-instances";

/// Returns the generated `yaml`, whose rules are `config`. If the user's Envoy may eject all hosts
/// that they wait for, the result lacks the wait, and a warning says why.
pub fn without_harmful_wait(
    yaml: String,
    args: &Args,
    config: &Config,
    output: &Output,
) -> Result<String, Failure> {
    let Some(bootstrap) = &args.envoy else {
        return Ok(yaml);
    };

    let file = File::read(bootstrap)?;
    let ejections = find_total_ejections(&file, &args.listener, config)
        .map_err(|error| insertion::failure(error, &file.name))?;
    if ejections.is_empty() {
        return Ok(yaml);
    }

    for ejection in ejections {
        output.warn(&format!("{}: {ejection}. {CONSEQUENCE}", file.name));
    }
    let lines = yaml.split_inclusive('\n');
    Ok(lines.filter(|line| !is_about_wait(line)).collect())
}

fn is_about_wait(line: &str) -> bool {
    line.trim_start().starts_with("wait_for_service:") || line.contains(WAIT_FOR_SERVICE_COMMENT)
}
