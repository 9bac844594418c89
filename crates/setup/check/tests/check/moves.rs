//! Advice to move a filter names the filters that it passes, and those that authenticate.

use envoy_yaml::File;
use idempotency_check::findings;

const TYPES: &str = "type.googleapis.com/envoy.extensions.filters.http";
const CAUTION: &str = "can see other paths or headers";

fn entry(name: &str) -> String {
    let (kind, settings) = match name {
        "idempotency" => (
            "wasm.v3.Wasm",
            r#", config: { vm_config: { code: { local: { filename: idempotency.wasm } } }, configuration: { "@type": type.googleapis.com/google.protobuf.StringValue, value: '{"store": {"shared_data": {}}, "rules": [{"name": "pay", "match": {"path": {"prefix": "/pay"}}, "scope": "shared", "grpc": "protect"}]}' } }"#,
        ),
        "login" => ("jwt_authn.v3.JwtAuthentication", ""),
        "script" => ("lua.v3.Lua", ""),
        "transcoder" => ("grpc_json_transcoder.v3.GrpcJsonTranscoder", ""),
        "limit" => ("local_ratelimit.v3.LocalRateLimit", ""),
        "cors" => ("cors.v3.Cors", ""),
        "gzip" => ("compressor.v3.Compressor", ""),
        "web" => ("grpc_web.v3.GrpcWeb", ""),
        "router" => ("router.v3.Router", ""),
        _ => panic!("{name}"),
    };

    format!("- {{ name: {name}, typed_config: {{ '@type': {TYPES}.{kind}{settings} }} }}\n")
}

/// Returns the advice that begins with `start`, for the filters that `chain` names.
fn advice(chain: &str, start: &str) -> String {
    let entries: String = chain.split(' ').map(entry).collect();
    let file = File {
        name: "envoy.yaml".to_owned(),
        bytes: format!("http_filters:\n{entries}").into_bytes(),
    };

    let found = findings(file).unwrap();
    let finding = found
        .iter()
        .find(|finding| finding.advice.starts_with(start));
    finding.expect(start).advice.clone()
}

#[test]
fn each_move_names_the_filters_that_it_passes() {
    #[rustfmt::skip]
    let rows = [
        ("transcoder script login idempotency router", "put the transcoder behind", "`transcoder` changes places with `script` and `login`"),
        ("idempotency transcoder login router", "put authentication", "`login` changes places with `transcoder`"),
        ("limit login idempotency router", "move it right before the router", "`limit` changes places with `login`"),
        ("idempotency login cors router", "put CORS", "`cors` changes places with `login`"),
        ("idempotency login gzip router", "put the compressor", "`gzip` changes places with `login`"),
        ("idempotency login web router", "put grpc_web", "`web` changes places with `login`"),
    ];

    for (chain, start, passes) in rows {
        let advice = advice(chain, start);

        for expected in [passes, CAUTION, "`login` authenticates"] {
            assert!(advice.contains(expected), "{chain}: {advice}");
        }
    }
}

#[test]
fn a_move_past_no_authentication_names_none() {
    let advice = advice("idempotency script cors router", "put CORS");

    assert!(
        advice.contains("`cors` changes places with `script`"),
        "{advice}"
    );
    assert!(!advice.contains("authenticates"), "{advice}");
}

#[test]
fn a_move_past_only_the_idempotency_filter_needs_no_caution() {
    let advice = advice("login idempotency cors router", "put CORS");

    assert!(!advice.contains(CAUTION), "{advice}");
}
