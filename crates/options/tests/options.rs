//! The values that options take. The tests of the CLI cover how flags, variables and the file combine.

#![allow(clippy::unwrap_used, missing_docs)]

use idempotency_options::envoy_address;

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
