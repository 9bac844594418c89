//! What the filter adds to Envoy's processor time for a first gRPC call, as a multiple of what it
//! adds to an HTTP/2 request of the same size.

use serde_json::{Map, Value, json};

use testkit::envoy::config::cluster;
use testkit::{Protocol, RedisServer, send_once, unique_key};

use crate::envoy::{Action, Around, HTTP2_CLUSTER, Proxy, Variant, embedded, plugin};
use crate::load::{Content, Setting, Subject};
use crate::turns::{Measured, round, take_turns};
use crate::{Bench, Fallible, upstream, wait};

/// Each gRPC subject, and the HTTP/2 subject that it is compared with.
const PAIRS: [(&str, &str); 4] = [
    ("grpc_first", "first"),
    ("grpc_first_without_lua", "first"),
    ("lua_alone", "first"),
    ("native_grpc_first", "native_first"),
];

pub fn variants() -> [Variant; 10] {
    let plain = Variant {
        action: Action::ForwardHttp2,
        ..Variant::plain()
    };
    let first = |name, rule| Variant {
        action: Action::ForwardHttp2,
        ..Variant::first(name, plugin(embedded(), rule))
    };
    let http = first("first", json!({"record_ttl": "20s"}));
    let call = first(
        "grpc_first_without_lua",
        json!({"record_ttl": "20s", "grpc": "protect"}),
    );
    let call = call.with_content(Content::Grpc).against("plain_grpc");

    let plain_call = Variant {
        name: "plain_grpc",
        ..plain
            .clone()
            .with_content(Content::Grpc)
            .against("plain_grpc")
    };
    let reads = Variant {
        action: Action::ForwardHttp2,
        ..Variant::floor("filter_that_reads")
    };

    [
        plain,
        http.native("native_first"),
        Variant {
            name: "grpc_filter_that_reads",
            ..reads
                .clone()
                .with_content(Content::Grpc)
                .against("plain_grpc")
        },
        reads,
        http,
        Variant {
            name: "lua_alone",
            has_grpc_lua: true,
            ..plain_call.clone()
        },
        plain_call,
        Variant {
            name: "grpc_first",
            has_grpc_lua: true,
            ..call.clone()
        },
        call.native("native_grpc_first"),
        call,
    ]
}

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let variants = variants();
    let redis = RedisServer::without_aof();
    let service = cluster(HTTP2_CLUSTER, upstream::start_http2()?, true);
    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };
    let envoy = Proxy::start_with_clusters(1, around, &variants, vec![service]);
    let subjects = envoy.subjects(&variants);

    let setting = Setting {
        protocol: Protocol::Http2,
        ..Setting::USUAL
    };
    for subject in subjects
        .iter()
        .filter(|subject| subject.name.ends_with("first"))
    {
        check_replay(subject, setting)?;
    }

    let measured = take_turns(&subjects, setting, bench.effort)?;
    Ok(
        json!({"settings": [measured.json()], "added": compare(&measured), "floor": floor(&measured)}),
    )
}

/// A filter that kept no response would look cheap.
fn check_replay(subject: &Subject, setting: Setting) -> Fallible<()> {
    let request = subject.request(&unique_key(), setting.body);
    let send = || {
        let answer = wait(send_once(
            ([127, 0, 0, 1], subject.port).into(),
            setting.protocol,
            &request,
        ));
        answer.map_err(|error| format!("{}: {error:?}", subject.name))
    };
    let (first, retry) = (send()?, send()?);
    if first.body.len() == upstream::ANSWER && retry.replays_call(&first) {
        Ok(())
    } else {
        Err(format!("{}: no replay of {first:?}, but {retry:?}", subject.name).into())
    }
}

fn compare(measured: &Measured) -> Map<String, Value> {
    println!(
        "\n  {:<28} {:>8}   times what is added to HTTP/2",
        "", "adds µs"
    );
    let rows = PAIRS.map(|(call, request)| {
        let (own, other) = (measured.added_cpu(call), measured.added_cpu(request));
        println!("  {call:<28} {own:>8.1}   {:.2} ({request}: {other:.1} µs)", own / other);
        let row =
            json!({"cpu_us": round(own, 1), "http2_cpu_us": round(other, 1), "times": round(own / other, 2)});
        (call.to_owned(), row)
    });
    rows.into_iter().collect()
}

/// The ratio that the Wasm module would have if a call cost it no more than a request: what remains
/// is the Lua filter behind it, and what trailers cost a filter that only reads.
fn floor(measured: &Measured) -> Value {
    let more = |one, other| measured.added_cpu(one) - measured.added_cpu(other);
    let lua = more("grpc_first", "grpc_first_without_lua");
    let trailers = more("grpc_filter_that_reads", "filter_that_reads");
    let times = 1.0 + (lua + trailers) / measured.added_cpu("first");
    println!("  the floor is {times:.2}: Lua adds {lua:.1} µs, and trailers {trailers:.1} µs");
    json!({"lua_cpu_us": round(lua, 1), "trailers_cpu_us": round(trailers, 1), "times": round(times, 2)})
}
