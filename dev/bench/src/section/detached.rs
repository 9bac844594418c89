//! Envoy's processor time for a detached execution, as a multiple of an inline one.

use serde_json::{Value, json};

use testkit::RedisServer;

use crate::envoy::{Action, Around, Proxy, Variant, embedded, plugin};
use crate::load::Setting;
use crate::turns::{Measured, round, take_turns};
use crate::{Bench, Fallible, records};

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let [inline, detached, direct] = ["inline", "detached", "detached_direct"].map(|execution| {
        let rule = json!({"execution": execution, "record_ttl": "40s"});
        Variant::first(execution, plugin(embedded(), rule)).against("inline")
    });
    let native = [
        (&inline, "native_inline"),
        (&detached, "native_detached"),
        (&direct, "native_detached_direct"),
    ]
    .map(|(variant, name)| variant.native(name).against("native_inline"));
    let wasm = [inline, detached, direct];
    let [reads, calls] = ["filter_that_reads", "filter_that_calls"]
        .map(|name| Variant::floor(name).against("filter_that_reads"));
    let two_passes = Variant {
        name: "two_passes",
        action: Action::ForwardTwice,
        ..Variant::plain()
    };
    let floors = [reads, calls, Variant::plain(), two_passes];

    let redis = RedisServer::without_aof();
    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };
    let wasm_envoy = Proxy::start(1, around, &[wasm.as_slice(), &floors].concat());
    let native_envoy = Proxy::start_native(around, &native);
    let mut subjects = [wasm_envoy.subjects(&wasm), native_envoy.subjects(&native)].concat();
    for subject in &subjects {
        records::check_replay(subject)?;
    }
    subjects.extend(wasm_envoy.subjects(&floors));
    let measured = take_turns(&subjects, Setting::USUAL, bench.effort)?;
    Ok(
        json!({"settings": [measured.json()], "floor": floor(&measured), "floor_of_detached": floor_of_detached(&measured)}),
    )
}

/// The multiple that a direct execution would have in Wasm if it added only what a callout and a
/// local reply cost any filter.
fn floor(measured: &Measured) -> Value {
    let callout = measured.added_cpu("filter_that_calls");
    let times = 1.0
        + callout
            / measured
                .sample_named("inline")
                .map_or(f64::NAN, |sample| sample.cpu);
    println!("  the floor of detached_direct is {times:.2}: a callout adds {callout:.1} µs");
    json!({"callout_cpu_us": round(callout, 1), "times": round(times, 2)})
}

/// The multiples that `detached` would have if it added only what the execution listener costs
/// Envoy without any filter.
fn floor_of_detached(measured: &Measured) -> Value {
    let pass = measured.added_cpu("two_passes");
    let [wasm, native] = ["inline", "native_inline"].map(|inline| {
        1.0 + pass
            / measured
                .sample_named(inline)
                .map_or(f64::NAN, |sample| sample.cpu)
    });
    println!(
        "  the floor of detached is {wasm:.2}, or {native:.2} natively: a second pass adds {pass:.1} µs"
    );
    json!({"pass_cpu_us": round(pass, 1), "wasm": round(wasm, 2), "native": round(native, 2)})
}
