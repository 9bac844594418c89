//! The advice of `init --envoy`, tested by following it.

use serde_json::{Value, json};
use testkit::cli::Cli;
use testkit::envoy::config::cluster;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::{
    Envoy, FakeService, Port, Protocol, Redis, exit, new_payment, replace_text, send_once,
};

use super::{Folder, PAYMENTS, REDIS, SHOP};

/// Returns the text between the first pair of backticks after `start`.
fn quoted_after<'a>(text: &'a str, start: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect(text);
    rest.split('`').nth(1).expect(text)
}

fn labels(settings: &Value) -> String {
    settings["defaults"]["labels"].to_string()
}

#[test]
fn the_label_caller_is_written_for_a_claim_and_suggested_for_a_header() {
    let by_claim = Folder::with(SHOP).settings(&format!("{REDIS} {PAYMENTS}"));
    assert!(labels(&by_claim).contains("caller"), "{by_claim}");

    let folder = Folder::with(SHOP);
    let by_header = folder.settings(&format!("{REDIS} --scope header:x-user --path /payments"));
    assert!(!labels(&by_header).contains("caller"), "{by_header}");

    let text = folder.text("idempotency.yaml");
    let chosen = edit(&text, "labels: [method, path, key]", "");
    let chosen = edit(&chosen, "# labels:", "labels:");
    assert!(labels(&parse_yaml(&chosen)).contains("caller"), "{chosen}");
    folder.0.put("idempotency.yaml", &chosen);
    folder.protect();
}

/// A bootstrap with a listener for each service, which has its name.
pub fn two_listeners(services: &[(&str, FakeService); 2], ports: [u16; 2]) -> String {
    let source = parse_yaml(include_str!("../into/shops/retrying.yaml"));

    let (mut listeners, mut clusters) = (Vec::new(), Vec::new());
    for ((name, service), port) in services.iter().zip(ports) {
        let mut listener = source["static_resources"]["listeners"][0].clone();
        replace_text(&mut listener, "ingress", name);
        replace_text(&mut listener, "shop", name);
        listener["address"]["socket_address"]["port_value"] = json!(port);

        listeners.push(listener);
        clusters.push(cluster(name, service.addr(), false));
    }

    json!({"static_resources": {"listeners": listeners, "clusters": clusters}}).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_listeners_that_are_separated_as_advised_each_run_a_payment_once() {
    let redis = Redis::start().await;
    let services = [
        ("ingress", FakeService::start().await),
        ("sandbox", FakeService::start().await),
    ];
    // The test's Envoy chooses the port of `ingress` itself.
    let sandbox = Port::new();
    let folder = Folder::with(&two_listeners(&services, [10_000, sandbox.number()]));
    let options =
        "--listener ingress --listener sandbox --scope header:x-account-id --path /payments";
    let ended = folder
        .init(&format!("--store redis://{} {options}", redis.addr()))
        .expect(0, "These listeners share their records");

    let said = format!("{}{}", ended.out, ended.err);
    let part = parse_yaml(quoted_after(&said, "To separate them"));
    let mut settings = parse_yaml(&folder.text("idempotency.yaml"));
    settings["defaults"]["scope"]
        .as_array_mut()
        .unwrap()
        .push(part);
    folder.0.put("idempotency.yaml", &settings.to_string());

    let mut bootstrap = folder.protect();
    let module = folder.0.path().join("idempotency.wasm");
    replace_text(&mut bootstrap, "idempotency.wasm", module.to_str().unwrap());
    let envoy = Envoy::shipped(bootstrap).native(false).start().await;

    let (key, payment) = new_payment("/payments");
    for ((listener, service), address) in services.iter().zip([envoy.addr(), sandbox.addr()]) {
        let pay = || send_once(address, Protocol::Http1, &payment);
        let first = pay().await.unwrap();
        let retry = pay().await.unwrap();

        assert!(first.ran() && retry.replays(&first), "{first:?} {retry:?}");
        assert_eq!(service.executions_of(&key), 1, "{listener}");
    }
}

#[test]
fn the_command_for_listeners_from_lds_prints_the_filter_in_that_folder() {
    let folder = Folder::with(
        "dynamic_resources: { lds_config: { path_config_source: { path: lds.yaml } } }",
    );
    let ended = folder
        .init(&format!("{REDIS} --scope shared --path /payments"))
        .expect(exit::REFUSED, "move the listener to static_resources");

    let pipe = quoted_after(&ended.err, "This command prints the parts")
        .replace("NAME", "x-account-id")
        .replace("PREFIX", "payments")
        .replace("HOST:PORT", "127.0.0.1:1");
    let mut printed = String::new();
    for command in pipe.split(" | ") {
        let arguments: Vec<&str> = command.split(' ').skip(1).collect();
        let step = Cli::new(&arguments).current_dir(folder.0.path());
        printed = step.input(printed.as_bytes()).run().expect(0, "").out;
    }

    assert!(printed.contains("http_filters:"), "{printed}");
}
