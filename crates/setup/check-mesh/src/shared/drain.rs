//! Checks that the rollout of a mesh's proxies can't make a request run twice.

use std::time::Duration;

use envoy_yaml::Filter;
use idempotency::config::{Config, Mode, OnAbandoned, OnFailure, StoreConfig};

use idempotency_check::Code;
use idempotency_check::Report;

const ISTIO_DEFAULT_DRAIN: Duration = Duration::from_secs(5);

/// What the finding says about a control plane.
pub struct Texts {
    /// What happens by default.
    pub default: &'static str,
    /// Where the drain time is set.
    pub setting: &'static str,
}

/// Warns if a rollout can cut off a request whose rule then lets the retry run again. `drain` is
/// the drain time that the files set, and `longest` the longest timeout of the filter's routes.
pub fn check(
    drain: Option<Duration>,
    longest: Duration,
    texts: &Texts,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let mut rules = config.rules.iter().enumerate();
    // Rules with `on_unknown: release`, as for webhooks, are meant to run again after an unknown
    // outcome. `retain` would lose their events.
    let Some((index, rule)) = rules.find(|(_, rule)| {
        rule.mode != Mode::Off
            && rule.on_abandoned != OnAbandoned::Retain
            && rule.on_unknown != OnFailure::Release
    }) else {
        return;
    };

    // An execution with a `respond_timeout` outlasts its client, and so every route.
    let outlasting = config
        .active_rules()
        .filter_map(|rule| rule.respond_timeout.and(rule.execute_timeout()));
    let longest = outlasting.fold(longest, Duration::max);

    let Texts { default, setting } = texts;
    let cause = match drain {
        Some(drain) if drain > ISTIO_DEFAULT_DRAIN && drain >= longest => return,
        Some(drain) => format!(
            "a drain time of {} s is too short for a slow request",
            drain.as_secs_f64()
        ),
        None => {
            format!("these files set no drain time for the filter's pods, and by default {default}")
        }
    };

    let embedded = match config.store {
        StoreConfig::SharedData(_) => "; only records in Redis outlive their pod",
        StoreConfig::Redis(_) => "",
    };
    report.warn(
        Code::Rollout,
        (
            &filter.path,
            filter.plugin.setting_span(index, "on_abandoned"),
        ),
        format!(
            "{cause}: if a rollout cuts off a request, rule {} lets its retry run again",
            rule.name
        ),
        format!("set on_abandoned: retain, or set {setting} above the longest request{embedded}"),
    );
}
