//! The values that options take. The tests of the CLI cover how flags, variables and the file
//! combine.

#![allow(clippy::unwrap_used, missing_docs)]

use envoy_yaml::File;
use idempotency_settings::{EnvoySection, Store, envoy_address};

#[test]
fn envoy_reaches_redis_by_an_address_or_a_url() {
    for (text, is_tls) in [
        ("127.0.0.1:6390", false),
        ("redis://127.0.0.1:6390/0", false),
        ("rediss://127.0.0.1:6390", true),
    ] {
        let address = envoy_address(text).unwrap();

        assert_eq!(
            (address.host.as_str(), address.port, address.is_tls),
            ("127.0.0.1", 6390, is_tls)
        );
    }
}

#[test]
fn a_url_that_envoy_cannot_use_is_refused_without_its_password() {
    let error = envoy_address("redis://:secret@127.0.0.1/3").err().unwrap();

    assert!(
        error.contains("database 0") && !error.contains("secret"),
        "{error}"
    );
}

/// The store that these settings of the section `envoy` name.
fn store(settings: &str) -> Store {
    let text = format!(
        "envoy: {{ file: envoy.yaml, store_service: '127.0.0.1:1', {settings} }}\nrules: [{{ scope: shared }}]"
    );
    let file = File {
        name: "idempotency.yaml".to_owned(),
        bytes: text.into_bytes(),
    };
    let section = EnvoySection::read(&file.plugin(None).unwrap(), &file.name)
        .unwrap()
        .unwrap();

    section.store.store(&section.folder).unwrap()
}

/// `protect` compares its digest with that of a running store service, which may be older.
#[test]
fn the_identity_of_a_store_never_changes() {
    let redis = store("store: ['redis://127.0.0.1:2', 'redis://127.0.0.1:1'], sentinel: main");
    let postgres = store("store: 'postgres://shop@127.0.0.1:1/payments'");

    assert_eq!(
        redis.identity(),
        "redis://127.0.0.1:1/0\0redis://127.0.0.1:2/0\0main"
    );
    assert_eq!(
        postgres.identity(),
        "postgres://127.0.0.1:1/payments\0payments\0\0shop\0"
    );
}

#[test]
fn the_name_of_the_primary_tells_stores_apart_but_the_order_of_the_sentinels_does_not() {
    let main = store("store: ['redis://127.0.0.1:1', 'redis://127.0.0.1:2'], sentinel: main");
    let reordered = store("store: ['redis://127.0.0.1:2', 'redis://127.0.0.1:1'], sentinel: main");
    let other = store("store: ['redis://127.0.0.1:1', 'redis://127.0.0.1:2'], sentinel: other");

    assert!(main.has_address_of(&reordered));
    assert!(!main.has_address_of(&other));
}
