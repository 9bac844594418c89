//! The values that options take. The tests of the CLI cover how flags, variables and the file combine.

#![allow(clippy::unwrap_used, missing_docs)]

use idempotency_options::{Endpoint, envoy_address};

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

#[test]
fn the_endpoint_of_settle_is_shown_without_its_token_and_has_no_login() {
    let endpoint = Endpoint::parse("https://127.0.0.1:8443/settle?token=secret").unwrap();
    assert_eq!(
        format!("{endpoint} {endpoint:?}"),
        "https://127.0.0.1:8443 https://127.0.0.1:8443"
    );

    assert!(Endpoint::parse("https://user:secret@127.0.0.1/settle").is_err());
    assert!(Endpoint::parse("ftp://127.0.0.1/settle").is_err());
}

#[test]
fn settle_must_not_ask_the_listener_of_run() {
    let endpoint = Endpoint::parse("http://127.0.0.1:10000/settle").unwrap();

    assert!(
        endpoint
            .check_not("127.0.0.1:10000".parse().unwrap())
            .is_err()
    );
    assert_eq!(
        endpoint.check_not("127.0.0.1:10001".parse().unwrap()),
        Ok(())
    );
}
