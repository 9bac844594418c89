//! What only Envoy's statistics show: that it lacks the keys of tokens, or refuses connections.

use std::time::Instant;

use super::Flags;

const STATS: &str = "jwks_fetch_success$|downstream_global_cx_overflow$";

impl Flags<'_> {
    /// Reads Envoy's statistics, notes when the issuer's keys have arrived, and warns if
    /// connections were refused at the limit.
    pub(super) fn check_conditions(&mut self) {
        let Some(stats) = self.admin.stats(STATS) else {
            return;
        };

        if self.lacks_jwks && stats.sum("jwks_fetch_success") > 0 {
            self.lacks_jwks = false;
            if let Some(probes) = &self.setup.probes {
                probes.set_has_jwks();
            }
        }

        let refused = stats.sum("downstream_global_cx_overflow");
        let refused_before = std::mem::replace(&mut self.refused_connections, refused);
        if refused > refused_before && self.at_limit.admit(Instant::now()).is_some() {
            self.warn(&format!(
                "{} connections are open, which is the limit, so new ones are refused: add an instance. Below \
                 50,000, a higher limit of open files helps too (ulimit -Hn, or LimitNOFILE)",
                self.files.max_connections()
            ));
        }
    }
}
