//! What only Envoy's statistics show: that it lacks the keys of tokens, or refuses connections.

use std::time::{Duration, Instant};

use super::Narrator;

/// The time between two looks.
const PAUSE: Duration = Duration::from_secs(1);
const STATS: &str = "jwks_fetch_success$|downstream_global_cx_overflow$";

impl Narrator<'_> {
    /// Reads Envoy's statistics, notes when the issuer's keys have arrived, and warns if
    /// connections were refused at the limit.
    pub fn check_conditions(&mut self) {
        if self.checked_at.is_some_and(|at| at.elapsed() < PAUSE) {
            return;
        }
        self.checked_at = Some(Instant::now());
        let Some(stats) = self.admin.as_ref().and_then(|admin| admin.stats(STATS)) else {
            return;
        };

        if self.lacks_jwks && stats.sum("jwks_fetch_success") > 0 {
            self.lacks_jwks = false;
            if let Some(probes) = &self.probes {
                probes.set_has_jwks();
            }
        }

        let refused = stats.sum("downstream_global_cx_overflow");
        let refused_before = std::mem::replace(&mut self.refused_connections, refused);
        if refused > refused_before && self.at_limit.admit(Instant::now()).is_some() {
            self.warn(&format!(
                "{} connections are open, which is the limit, so new ones are refused: add an instance. Below \
                 50,000, a higher limit of open files helps too (ulimit -Hn, or LimitNOFILE)",
                self.subject.max_connections
            ));
        }
    }
}
