//! The client guide lists the headers that the filter sends.

use std::collections::BTreeSet;

use idempotency::config;
use testkit::files::{files, read};

/// In English and in German.
const GUIDES: [&str; 2] = ["docs/guides/clients.md", "docs/de/clients.md"];

#[test]
fn the_guides_name_the_filters_headers_and_no_others() {
    // The words of a text that begin like one of the filter's headers.
    let our_headers_in = |text: &str| -> BTreeSet<String> {
        let lower = text.to_lowercase();
        let words = lower.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let ours = ["x-idempotency-", "idempotency-", "idempotent-"];
        words
            .filter(|word| ours.iter().any(|prefix| word.starts_with(prefix)))
            .map(str::to_owned)
            .collect()
    };

    // This header goes to services, which have their own page.
    let to_services = "x-idempotency-attempt";
    // The headers that the filter sends are the values of the constants `…_HEADER` in `src/`.
    let source: String = files("src", "rs").iter().map(read).collect();
    let constants = source.split("_HEADER: &str = \"").skip(1);
    let sent: BTreeSet<String> = constants
        .map(|rest| rest.split('"').next().unwrap().to_owned())
        .collect();
    assert!(sent.contains(to_services) && sent.len() >= 3, "{sent:?}");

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
        name != to_services && !others.iter().any(|prefix| name.starts_with(prefix))
    };
    required.extend(sent.into_iter().filter(to_clients));

    for guide in GUIDES {
        // A word that ends in a hyphen is a prefix, and no header.
        let told: BTreeSet<String> = our_headers_in(&read(guide))
            .into_iter()
            .filter(|word| !word.ends_with('-'))
            .collect();
        let named: Vec<&String> = told.iter().filter(|word| *word != to_services).collect();
        assert_eq!(named, required.iter().collect::<Vec<_>>(), "{guide}");
    }

    for page in [
        "docs/guides/partially-applied-handlers.md",
        "docs/de/partially-applied-handlers.md",
    ] {
        assert!(
            read(page).contains(to_services),
            "{page} doesn't name {to_services}"
        );
    }
}
