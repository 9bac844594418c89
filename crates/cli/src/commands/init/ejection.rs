//! Leaves `wait_for_service` out where outlier detection would make an outage longer with it.

use envoy_yaml::File;
use idempotency::config::Config;
use idempotency_add_filter::find_total_ejections;
use idempotency_protect::own::insertion_error;

use super::Args;
use crate::exit::Failure;
use crate::output::Output;

const CONSEQUENCE: &str = "The probes and tries of waiting requests could eject a host just as it comes back, so \
    these settings leave out wait_for_service, and requests get 503 at once while your service restarts\n  -> to let \
    them wait, give the cluster a health check, and add `wait_for_service: 10s` to each detached rule. See \
    docs/operate/restart.md#several-instances";

/// Whether the user's Envoy may eject all hosts that the rules of `config` wait for. If so, a
/// warning says why the settings lack the wait.
pub fn is_wait_harmful(args: &Args, config: &Config, output: &Output) -> Result<bool, Failure> {
    let Some(bootstrap) = &args.envoy else {
        return Ok(false);
    };

    let file = File::read(bootstrap)?;
    let ejections = find_total_ejections(&file, &args.listener, config)
        .map_err(|error| insertion_error(error, &file.name))?;

    for ejection in &ejections {
        output.warn(&format!("{}: {ejection}. {CONSEQUENCE}", file.name));
    }
    Ok(!ejections.is_empty())
}
