//! Decides whether a drain may fail Envoy's health check. That tells a load balancer, but it drains
//! every listener, including the filter's link to Redis.

use super::call::Call;
use super::dump::Dump;
use super::envoy::Envoy;
use super::plan::Plan;

const KEY: &str = "redis.drain_close_enabled";

/// The error says why not.
pub fn check_may_fail(envoy: &Envoy, dump: &Dump, plan: &Plan) -> Result<(), String> {
    if !plan.has_redis_link {
        return dump.check_allowed(&[Call::FailHealthCheck]);
    }

    // The file alone doesn't tell, because a layer can change while Envoy runs.
    dump.check_allowed(&[Call::FailHealthCheck, Call::Runtime])?;
    let value = envoy
        .runtime_value(KEY)
        .map_err(|cause| format!("the runtime key {KEY} can't be read ({cause})"))?;
    if value.as_deref() == Some("0") {
        return Ok(());
    }

    Err(format!(
        "a failing health check would close the filter's connections to Redis while payments are \
         running\n  -> to keep those connections open, set `{KEY}: 0` in a static_layer of layered_runtime"
    ))
}

pub fn warning(reason: &str) -> String {
    format!(
        "Envoy's health check will keep passing, so it won't tell a load balancer to stop sending \
        traffic. The drain can't make it fail, because {reason}"
    )
}
