//! The commands that make the execution listener themselves refuse `execute_else`.
//!
//! `execute_else` names further execution listeners, each with its condition. Only a hand-written
//! bootstrap can have those.

use serde_json::json;
use testkit::cli::run;
use testkit::exit;
use testkit::files::read;
use testkit::scratch::Scratch;

/// Returns a configuration that executes through the cluster `first` on the filter chain `a`, and
/// through `second` on the chain `b`.
fn plugin_with_execute_else() -> String {
    let conditions =
        |chain: &str| json!([{"property": ["xds", "filter_chain_name"], "equals": chain}]);
    let plugin = json!({
        "store": {"shared_data": {}},
        "execute_cluster": "first",
        "execute_if": conditions("a"),
        "execute_else": [{"execute_cluster": "second", "execute_if": conditions("b")}],
        "rules": [{"name": "p", "scope": [{"header": "x-account-id"}], "execution": "detached", "execute_timeout": "30s"}],
    });

    plugin.to_string()
}

#[test]
fn only_commands_that_generate_the_execution_listener_refuse_execute_else() {
    let scratch = Scratch::new();
    let file = &scratch.put("plugin.json", &plugin_with_execute_else());
    let bootstrap = &scratch.put("envoy.yaml", &read("envoy/embedded.yaml"));

    let refusal = "execute_else: `envoy-snippet` makes the execution listeners itself";
    run(&["envoy-snippet", file]).expect(exit::USAGE, refusal);
    run(&["envoy-snippet", file, "--into", bootstrap]).expect(exit::USAGE, refusal);
    run(&["run", "--config", file, "--upstream", "http://127.0.0.1:1"])
        .expect(exit::USAGE, "`run` makes its one execution listener itself");

    // The commands that only read the configuration take it.
    run(&["validate", file]).expect(0, "");
    run(&[
        "explain",
        file,
        "--path",
        "/",
        "-H",
        "x-account-id: 1",
        "-H",
        "Idempotency-Key: 0123456789abcdef",
    ])
    .expect(0, "detached");
}
