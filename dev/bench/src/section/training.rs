//! Runs the usual requests through an instrumented native module, for `make native-profile`. The
//! timings mean nothing.

use serde_json::{Value, json};

use testkit::envoy::config::cluster;
use testkit::{Protocol, RedisServer, eventually};

use super::cpu::requests;
use super::grpc;
use crate::envoy::{Around, HTTP2_CLUSTER, Proxy, Variant, compact, plugin};
use crate::load::Setting;
use crate::turns::take_turns;
use crate::{Bench, Fallible, upstream, wait};

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let store = |prefix| plugin(compact(prefix), json!({"record_ttl": "20s"}));
    let compact_records = [
        Variant::first("compact_first", store("compact:")).at(upstream::PAYMENT),
        Variant::first("compressed_first", store("compressed:")).at(upstream::ORDER),
        Variant::replay(
            "compact_replay",
            plugin(compact("compact-replay:"), json!({})),
        ),
    ];
    let variants = requests().into_iter().chain(compact_records);
    let variants: Vec<Variant> = variants
        .map(|variant| Variant {
            against: variant.name,
            ..variant.native(variant.name)
        })
        .collect();

    let redis = RedisServer::without_aof();
    let calls: Vec<Variant> = grpc::variants()
        .into_iter()
        .filter(|variant| variant.is_native)
        .collect();
    let service = cluster(HTTP2_CLUSTER, upstream::start_http2()?, true);
    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };
    let mut proxy = Proxy::start_with_clusters(
        1,
        around,
        &[variants.as_slice(), &calls].concat(),
        vec![service],
    );

    for connections in [1, 32] {
        let setting = Setting {
            connections,
            ..Setting::USUAL
        };
        take_turns(&proxy.subjects(&variants), setting, bench.effort)?;
        take_turns(
            &proxy.subjects(&calls),
            Setting {
                protocol: Protocol::Http2,
                ..setting
            },
            bench.effort,
        )?;
    }

    // The module writes its counters when Envoy exits.
    proxy.envoy.expect_death();
    wait(async {
        proxy.envoy.admin_post("/quitquitquit").await;
        eventually("Envoy exits", async || !proxy.envoy.is_running()).await;
    });
    Ok(json!({}))
}
