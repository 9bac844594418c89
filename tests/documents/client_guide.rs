//! The client guide lists the headers that the filter sends.

use std::collections::BTreeSet;

use idempotency::config;
use testkit::files::{files, read};

const GUIDE: &str = "docs/guides/clients.md";
const GERMAN_GUIDE: &str = "docs/de/clients.md";
/// This page has the headers that need no action.
const REFERENCE: &str = "docs/reference/errors.md";
/// The filter sends this header to services, and not to clients.
const TO_SERVICES: &str = "x-idempotency-attempt";

/// The words of a text that begin like one of the filter's headers.
fn our_headers_in(text: &str) -> BTreeSet<String> {
    let lower = text.to_lowercase();
    let words = lower.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let ours = ["x-idempotency-", "idempotency-", "idempotent-"];
    words
        .filter(|word| ours.iter().any(|prefix| word.starts_with(prefix)))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_guide_and_its_reference_name_the_filters_headers_and_no_others() {
    let mut named = our_headers_in(&(read(GUIDE) + &read(REFERENCE)));
    // A word that ends in a hyphen is a prefix, and no header.
    named.retain(|word| !word.ends_with('-') && word != TO_SERVICES);

    assert_eq!(named, headers_for_clients());
}

#[test]
fn the_german_guide_names_the_same_headers() {
    assert_eq!(
        our_headers_in(&read(GERMAN_GUIDE)),
        our_headers_in(&read(GUIDE))
    );
}

#[test]
fn the_guides_for_services_name_the_header_that_goes_to_them() {
    for page in [
        "docs/guides/partially-applied-handlers.md",
        "docs/de/partially-applied-handlers.md",
    ] {
        assert!(
            read(page).contains(TO_SERVICES),
            "{page} doesn't name {TO_SERVICES}"
        );
    }
}

/// The names of the filter's headers that a client sends or receives, in lower case.
fn headers_for_clients() -> BTreeSet<String> {
    // Most headers are the values of the constants `…_HEADER` in `src/`.
    let source: String = files("src", "rs").iter().map(read).collect();
    let constants = source.split("_HEADER: &str = \"").skip(1);
    let sent: BTreeSet<String> = constants
        .map(|rest| rest.split('"').next().unwrap().to_owned())
        .collect();
    assert!(sent.contains(TO_SERVICES) && sent.len() >= 3, "{sent:?}");

    // Two more are settings, so their names are the defaults of a rule.
    let minimal = br#"{"store": {"shared_data": {}}, "rules": [{"name": "a", "scope": "shared"}]}"#;
    let rule = config::load(minimal).unwrap().rules.remove(0);
    let mut required: BTreeSet<String> = [
        rule.header.to_lowercase(),
        rule.replay_header.to_lowercase(),
    ]
    .into();

    // The headers of Envoy and of the execution listener are not the filter's.
    let others = ["x-envoy-", "x-idempotency-execution-"];
    let to_clients = |name: &String| {
        name != TO_SERVICES && !others.iter().any(|prefix| name.starts_with(prefix))
    };
    required.extend(sent.into_iter().filter(to_clients));
    required
}
