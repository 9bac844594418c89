//! The name of the SQLite file in which `run` keeps an upstream's records if nothing names a store.

use envoy_templates::address::Address;

/// The other spellings of 127.0.0.1. `localhost` may mean either address, so both share its file.
const THIS_MACHINE: [&str; 3] = ["localhost", "localhost.", "::1"];

/// Each upstream has its own file, or one service's client could get the response of another.
pub fn name(upstream: &Address) -> String {
    let host = upstream.host.to_lowercase();
    let is_local = THIS_MACHINE.contains(&host.trim_matches(['[', ']']));
    let host = if is_local { "127.0.0.1" } else { &host };

    format!("records_{host}_{}.db", upstream.port)
}
