//! The subcommands tell the body reader from the filter.
//!
//! In a mesh, the module is loaded twice: first as the body reader, and then as the filter.

use testkit::cli::{Ended, run};
use testkit::exit;
use testkit::manifests::{FILTER, READER, edit, plugin, policy};
use testkit::scratch::Scratch;

/// Runs `explain` on a file, for one fixed request with a key and a body.
fn explain(file: &str, flags: &[&str]) -> Ended {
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

    run(&[&["--json", "explain", file], &request[..], flags].concat())
}

#[test]
fn a_readers_configuration_is_valid_and_never_taken_for_the_filter() {
    let scratch = Scratch::new();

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
}

#[test]
fn beside_a_reader_the_filter_is_explained_as_it_is_without_one() {
    let scratch = Scratch::new();
    let filter_alone = scratch.put("plugin.yaml", &edit(FILTER, "body_from: reader, ", ""));
    let without_reader = explain(&filter_alone, &[]).expect(0, "");

    let for_istio = scratch.put("pair.yaml", &istio_plugins());
    assert_eq!(explain(&for_istio, &[]).json(), without_reader.json());

    let for_envoy_gateway = scratch.put("policy.yaml", &policy("p", &[READER, FILTER]));
    assert_eq!(
        explain(&for_envoy_gateway, &[]).json(),
        without_reader.json()
    );
}

#[test]
fn a_reader_that_is_chosen_by_name_is_not_explained() {
    let scratch = Scratch::new();
    let file = scratch.put("pair.yaml", &istio_plugins());

    explain(&file, &["--filter", "r"]).expect(exit::USAGE, "this is a body reader");
}

/// Returns two manifests for Istio: the reader, named `r`, and the filter, named `f`.
fn istio_plugins() -> String {
    plugin("WasmPlugin", "r", "priority: 1", READER) + &plugin("WasmPlugin", "f", "", FILTER)
}
