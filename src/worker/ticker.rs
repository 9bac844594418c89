//! Ticks quickly while work is pending, and slowly otherwise.

use std::time::Duration;

use super::host::Host;
use crate::config::{Config, InFlight, StoreConfig};

/// The longest busy tick, which bounds the precision of renewals and deadlines.
const MAX_BUSY_PERIOD: Duration = Duration::from_millis(100);
const MIN_BUSY_PERIOD: Duration = Duration::from_millis(5);
/// Ten times the first poll interval of a waiting duplicate.
const MIN_WAIT: Duration = Duration::from_millis(250);
/// The idle tick. Even without traffic, a worker must adopt spilled writes before their leases
/// expire.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
/// Ticks without work before the worker counts as idle.
const QUIET_TICKS: u32 = 10;

#[derive(Debug)]
pub struct Ticker {
    period: Duration,
    is_fast: bool,
    quiet_ticks: u32,
}

impl Ticker {
    /// Creates a ticker whose busy period is a tenth of the shortest configured timeout, within
    /// bounds.
    pub fn for_config(config: &Config) -> Self {
        let leases = config
            .rules
            .iter()
            .map(|rule| rule.lock_ttl.min(rule.body_timeout));
        let call_ends = config
            .rules
            .iter()
            .filter_map(|rule| Some(rule.grpc_calls.as_ref()?.end_timeout));
        let responses = config.rules.iter().filter_map(|rule| rule.respond_timeout);
        let waits = config
            .rules
            .iter()
            .any(|rule| rule.in_flight == InFlight::Wait || !rule.wait_for_service.is_zero());
        let store_timeout = match &config.store {
            StoreConfig::SharedData(_) => None,
            StoreConfig::Redis(settings) => Some(settings.timeout),
        };

        let shortest = leases
            .chain(call_ends)
            .chain(responses)
            .chain(store_timeout)
            .chain(waits.then_some(MIN_WAIT))
            .min();
        let period = shortest.map_or(MAX_BUSY_PERIOD, |time| {
            (time / 10).clamp(MIN_BUSY_PERIOD, MAX_BUSY_PERIOD)
        });

        Self {
            period,
            is_fast: false,
            quiet_ticks: 0,
        }
    }

    /// Starts ticking at the idle rate.
    pub fn start<H: Host>(&mut self, host: &mut H) {
        if !host.set_tick(IDLE_PERIOD) {
            host.warn("Envoy sends no ticks: writes of a replaced configuration wait for the next request");
        }
    }

    /// Switches to the busy rate.
    pub fn speed_up<H: Host>(&mut self, host: &mut H) {
        self.quiet_ticks = 0;
        if !self.is_fast {
            self.is_fast = host.set_tick(self.period);
        }
    }

    /// Slows down after enough idle ticks.
    pub fn on_tick<H: Host>(&mut self, host: &mut H, is_busy: bool) {
        self.quiet_ticks = if is_busy {
            0
        } else {
            self.quiet_ticks.saturating_add(1)
        };

        if self.is_fast && self.quiet_ticks > QUIET_TICKS && host.set_tick(IDLE_PERIOD) {
            self.is_fast = false;
        }
    }
}
