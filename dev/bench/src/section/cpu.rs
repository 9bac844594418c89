//! Envoy's processor time for each kind of request, as a multiple of the same work without the
//! filter: in Wasm and natively. `OLD=FILE` measures an earlier Wasm module beside them.

use serde_json::{Value, json};

use testkit::{RedisServer, Webdis};

use crate::envoy::{Around, Proxy, Variant, embedded, on_redis, plugin};
use crate::load::{Keys, Setting};
use crate::turns::take_turns;
use crate::{Bench, Fallible, wait};

fn short() -> Value {
    json!({"record_ttl": "20s"})
}

/// The kinds of request that both builds serve.
pub fn requests() -> [Variant; 6] {
    let other = plugin(embedded(), json!({"match": {"path": {"prefix": "/other"}}}));
    [
        Variant::first("get", other.clone())
            .get()
            .against("plain_get"),
        Variant {
            keys: Keys::Absent,
            ..Variant::first("uncovered", other)
        },
        Variant::first("first", plugin(embedded(), short())),
        Variant::replay("replay", plugin(embedded(), json!({}))),
        Variant::first("redis_first", plugin(on_redis("bench:"), short())),
        Variant::replay("redis_replay", plugin(on_redis("bench-replay:"), json!({}))),
    ]
}

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let [get, uncovered, first, replay, redis_first, redis_replay] = requests();
    let mut sealed = plugin(embedded(), short());
    sealed["protect"] =
        json!({"keys": [{"id": "a", "env": "KEY"}], "seal_with": "a", "hash_key_env": "HASH_KEY"});
    let lua = Variant {
        name: "lua_webdis",
        ..crate::peer::lua()
    };

    let mut variants = vec![
        Variant {
            name: "plain_get",
            against: "plain_get",
            ..Variant::plain().get()
        },
        Variant::plain(),
        Variant::direct(),
        Variant::floor("filter_that_does_nothing"),
        Variant::floor("filter_that_does_nothing").native("native_that_does_nothing"),
        Variant::floor("filter_that_holds"),
        get.matched("matched_get"),
        uncovered.matched("matched_uncovered"),
        lua.against("redis_first"),
        redis_replay,
        Variant::first("sealed_first", sealed).against("first"),
    ];

    for (variant, old, native) in [
        (get, "old_get", "native_get"),
        (uncovered, "old_uncovered", "native_uncovered"),
        (first, "old_first", "native_first"),
        (redis_first, "old_redis_first", "native_redis_first"),
        (replay, "old_replay", "native_replay"),
    ] {
        variants.extend(variant.old(old));
        variants.extend([variant.native(native), variant]);
    }

    let redis = RedisServer::without_aof();
    let webdis = wait(Webdis::start(redis.addr()));
    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };
    let envoy = Proxy::start_with(1, around, &variants, &[("webdis", webdis.addr())]);

    let measured = take_turns(&envoy.subjects(&variants), Setting::USUAL, bench.effort)?;
    Ok(json!({"settings": [measured.json()]}))
}
