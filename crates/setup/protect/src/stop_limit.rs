//! How long a stop must wait for the running payments.

use std::time::Duration;

use idempotency::config::{Config, InFlight, Rule, store_queue_time};

const MARGIN: Duration = Duration::from_secs(5);

/// Returns a little more than the longest time that a payment can take. `inline` is the time limit
/// of a request that runs inline, as one of a detached rule may too.
pub fn stop_limit(config: &Config, inline: Duration) -> Duration {
    let longest = config
        .active_rules()
        .map(|rule| longest_request(rule, inline))
        .max()
        .unwrap_or(inline);

    // The claim and the result each wait for their turn, and then for the store's answer.
    let for_store = config.redis().map_or(Duration::ZERO, |redis| {
        2 * (store_queue_time(config, redis) + redis.timeout)
    });
    longest + for_store + MARGIN
}

/// A request may wait for an earlier one with its key, then for the service, and then run.
fn longest_request(rule: &Rule, inline: Duration) -> Duration {
    let for_duplicate = match rule.in_flight {
        InFlight::Wait => rule.wait_timeout,
        InFlight::Reject => Duration::ZERO,
    };
    let execution = rule.execute_timeout().unwrap_or_default().max(inline);

    for_duplicate + rule.wait_for_service + execution
}
