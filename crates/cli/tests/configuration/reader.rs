//! The subcommands tell the body reader from the filter.
//!
//! In a mesh, the module is loaded twice. The first instance, the *body reader*, only hands the
//! request's body to the second, the filter. `READER` and `FILTER` are their configurations.

use testkit::cli::run;
use testkit::exit;
use testkit::manifests::{FILTER, READER, edit, plugin, policy};
use testkit::scratch::Scratch;

#[test]
fn a_readers_configuration_is_valid_and_never_taken_for_the_filter() {
    let scratch = Scratch::new();
    let explain = |file: &str, more: &[&str]| {
        let request = [
            "--path",
            "/",
            "-H",
            "Idempotency-Key: k",
            "-H",
            "a: b",
            "--data",
            "1",
        ];
        run(&[&["--json", "explain", file], &request[..], more].concat())
    };

    for (name, text) in [
        ("reader.json", r#"{"role": "body_reader"}"#),
        ("reader.yaml", "role: body_reader\n"),
        (
            "map.yaml",
            "kind: ConfigMap\ndata:\n  reader: 'role: body_reader'\n",
        ),
    ] {
        let file = scratch.put(name, text);
        run(&["validate", "--strict", &file]).expect(0, "1 body reader");
        explain(&file, &[]).expect(exit::USAGE, "this is a body reader");
    }

    // Beside a reader, the filter is explained as it is without one.
    let ordinary = explain(
        &scratch.put("plugin.yaml", &edit(FILTER, "body_from: reader, ", "")),
        &[],
    )
    .expect(0, "");

    // The pair is written for Istio, and then for Envoy Gateway.
    let pair =
        plugin("WasmPlugin", "r", "priority: 1", READER) + &plugin("WasmPlugin", "f", "", FILTER);
    let pair = scratch.put("pair.yaml", &pair);
    assert_eq!(explain(&pair, &[]).json(), ordinary.json());
    assert_eq!(
        explain(
            &scratch.put("policy.yaml", &policy("p", &[READER, FILTER])),
            &[]
        )
        .json(),
        ordinary.json()
    );

    explain(&pair, &["--filter", "r"]).expect(exit::USAGE, "this is a body reader");
}
