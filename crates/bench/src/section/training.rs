//! Runs the usual requests through an instrumented native module, for `make native-profile`. The timings mean nothing.

use serde_json::{Value, json};

use testkit::{RedisServer, eventually};

use super::cpu::requests;
use crate::envoy::{Around, Proxy, Variant};
use crate::load::Setting;
use crate::turns::take_turns;
use crate::{Bench, Fallible, wait};

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let variants =
        requests().map(|variant| Variant { against: variant.name, ..variant.native(variant.name) });
    let redis = RedisServer::start();
    let mut proxy = Proxy::start(1, Around { upstream: bench.upstream, redis: &redis }, &variants);
    for connections in [1, 32] {
        take_turns(&proxy.subjects(&variants), Setting { connections, ..Setting::USUAL }, bench.effort)?;
    }
    // The module writes its counters when Envoy exits.
    proxy.envoy.expect_death();
    wait(async {
        proxy.envoy.admin_post("/quitquitquit").await;
        eventually("Envoy exits", async || !proxy.envoy.is_running()).await;
    });
    Ok(json!({}))
}
