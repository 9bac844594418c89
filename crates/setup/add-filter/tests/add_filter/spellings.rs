//! Envoy takes a boolean, a list or an enum in several forms. Each is read like the usual one, and
//! leaves the IDs of routes as a release made them.

use std::collections::BTreeSet;

use envoy_yaml::File;
use serde_json::{Value, json};

use crate::harness::{detached, first_route, http1, manager, protect_file, shop};

const HTTP: &str = "type.googleapis.com/envoy.extensions.filters.http";

/// The IDs of `other_spellings.yaml`. If an upgrade changed them, the requests of open connections
/// would be refused.
const RELEASED_IDS: [&str; 2] = [
    "pinned-067c8fd964721e3f-64a222e1ba1710d9",
    "pinned-82451121fc7169ed-edbe83d22cbb9be7",
];

#[test]
fn ids_of_routes_are_those_of_the_release_in_any_spelling() {
    let file = File {
        name: "envoy.yaml".to_owned(),
        bytes: include_bytes!("other_spellings.yaml").to_vec(),
    };

    let inserted = protect_file(&file, detached(), &[]).unwrap();

    let ids: BTreeSet<&str> = inserted
        .text
        .split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-')
        .filter(|word| word.starts_with("pinned-"))
        .collect();
    assert_eq!(ids, RELEASED_IDS.into());
}

#[test]
fn a_processor_that_may_ask_for_the_body_is_noticed_in_any_spelling() {
    let with_override = |value: &Value| {
        with_filter(&json!({
            "@type": format!("{HTTP}.ext_proc.v3.ExternalProcessor"),
            "processing_mode": {"request_header_mode": "SKIP", "response_header_mode": "SKIP"},
            "allow_mode_override": value,
        }))
    };

    let others = [json!("true"), json!({"value": true})];
    assert_read_alike(with_override, &json!(true), &others);
}

#[test]
fn a_processor_that_skips_headers_is_noticed_in_any_spelling() {
    let with_mode = |value: &Value| {
        with_filter(&json!({
            "@type": format!("{HTTP}.ext_proc.v3.ExternalProcessor"),
            "processing_mode": {"request_header_mode": value, "response_header_mode": value},
        }))
    };

    assert_read_alike(with_mode, &json!("SKIP"), &[json!("skip"), json!(2)]);
}

#[test]
fn a_redirect_that_envoy_follows_is_noticed_in_any_spelling() {
    let with_action = |value: &Value| {
        let mut file = shop(&Value::Null, &http1());
        first_route(&mut file, 0)["route"]["internal_redirect_action"] = value.clone();
        file
    };

    let others = [json!("handle_internal_redirect"), json!(1)];
    assert_read_alike(with_action, &json!("HANDLE_INTERNAL_REDIRECT"), &others);
}

#[test]
fn a_single_rule_for_tokens_is_read_as_a_list() {
    let with_rules = |value: &Value| {
        with_filter(&json!({
            "@type": format!("{HTTP}.jwt_authn.v3.JwtAuthentication"),
            "providers": {"shop": {"issuer": "a", "forward": true}},
            "rules": value,
        }))
    };

    let rule = json!({"match": {"path": "/payments/a"}, "requires": {"provider_name": "shop"}});
    assert_read_alike(with_rules, &json!([rule]), &[json!([[rule]]), rule]);
}

#[test]
fn a_single_early_mutation_is_read_as_a_list() {
    let with_mutations = |value: &Value| {
        let config = json!({
            "@type": "type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation",
            "mutations": value,
        });

        let mut file = shop(&Value::Null, &http1());
        manager(&mut file, 0)["early_header_mutation_extensions"] =
            json!([{"name": "early", "typed_config": config}]);
        file
    };

    let mutation = json!({"remove": "idempotency-key"});
    assert_read_alike(with_mutations, &json!([mutation]), &[mutation]);
}

/// The `usual` spelling of a setting must matter, and the `others` must have the same effect.
#[track_caller]
fn assert_read_alike(bootstrap_with: impl Fn(&Value) -> Value, usual: &Value, others: &[Value]) {
    let expected = outcome(&bootstrap_with(usual));
    assert_ne!(outcome(&bootstrap_with(&Value::Null)), expected);

    for other in others {
        assert_eq!(outcome(&bootstrap_with(other)), expected, "{other}");
    }
}

fn with_filter(config: &Value) -> Value {
    let mut file = shop(&Value::Null, &http1());
    manager(&mut file, 0)["http_filters"] = json!([
        {"name": "other", "typed_config": config},
        {"name": "envoy.filters.http.router"},
    ]);
    file
}

/// What `--into` says. The file has one line, so that no spelling moves a message.
fn outcome(bootstrap: &Value) -> String {
    let file = File {
        name: "envoy.json".to_owned(),
        bytes: bootstrap.to_string().into_bytes(),
    };

    match protect_file(&file, detached(), &[]) {
        Ok(inserted) => format!("{:?} {:?}", inserted.changes, inserted.warnings),
        Err(error) => format!("{error:?}"),
    }
}
