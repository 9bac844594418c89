//! Envoy's processor time for each kind of request, as a multiple of the same work without the filter: in Wasm and natively. `OLD=FILE`
//! measures the module of version 0.1.0 beside them.

use serde_json::{Value, json};

use testkit::{RedisServer, Webdis};

use super::peers::WEBDIS;
use crate::envoy::{Around, Filter, Proxy, Variant, embedded, on_redis, plugin};
use crate::load::{Keys, Setting};
use crate::turns::take_turns;
use crate::{Bench, Fallible, wait};

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let short = || json!({"record_ttl": "20s"});
    let other = plugin(embedded(), json!({"match": {"path": {"prefix": "/other"}}}));
    let get = Variant::first("get", other.clone()).get().against("plain_get");
    let uncovered = Variant { keys: Keys::Absent, ..Variant::first("uncovered", other) };
    let first = Variant::first("first", plugin(embedded(), short()));
    let redis_first = Variant::first("redis_first", plugin(on_redis("bench:"), short()));
    let replay = Variant::replay("replay", plugin(embedded(), json!({})));
    let detached = plugin(embedded(), json!({"execution": "detached", "record_ttl": "40s"}));
    let mut sealed = plugin(embedded(), short());
    sealed["protect"] =
        json!({"keys": [{"id": "a", "env": "KEY"}], "seal_with": "a", "hash_key_env": "HASH_KEY"});
    let lua = Variant { name: "lua_webdis", filter: Filter::Lua(WEBDIS.to_owned()), ..Variant::plain() };
    // Each variant runs next to its baseline, because a shared machine's speed varies within seconds.
    let mut variants = Vec::from_iter(get.old("old_get"));
    variants.extend([
        get.clone(),
        Variant { name: "plain_get", against: "plain_get", ..Variant::plain().get() },
        get.matched("matched_get"),
        get.native("native_get"),
        Variant::floor("filter_that_holds"),
        Variant::floor("filter_that_does_nothing"),
    ]);
    variants.extend(uncovered.old("old_uncovered"));
    variants.extend([
        uncovered.clone(),
        uncovered.matched("matched_uncovered"),
        uncovered.native("native_uncovered"),
        Variant::plain(),
        first.native("native_first"),
    ]);
    variants.extend(first.old("old_first"));
    variants.extend([
        first,
        Variant::first("sealed_first", sealed).against("first"),
        Variant::first("detached_first", detached).against("first"),
        redis_first.native("native_redis_first"),
        redis_first,
        lua.against("redis_first"),
        Variant::replay("redis_replay", plugin(on_redis("bench-replay:"), json!({}))),
        replay.native("native_replay"),
        Variant::direct(),
        replay.clone(),
    ]);
    variants.extend(replay.old("old_replay"));
    let redis = RedisServer::start();
    let webdis = wait(Webdis::start(redis.addr()));
    let around = Around { upstream: bench.upstream, redis: &redis };
    let envoy = Proxy::start_with(1, around, &variants, &[("webdis", webdis.addr())]);
    let measured = take_turns(&envoy.subjects(&variants), Setting::USUAL, bench.effort)?;
    Ok(json!({"settings": [measured.json()]}))
}
