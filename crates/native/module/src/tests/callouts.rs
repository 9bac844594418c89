//! A detached request's response, which Envoy delivers in parts.
//!
//! The module sends such a request as a callout. A 424 says that the key has failed, and is not run
//! again.

use super::mock_envoy::Envoy;
use super::mock_envoy::Part::{Body, Complete, Head, Reset, Trailers};

const DETACHED: &str = r#", "execution": "detached""#;

#[test]
fn a_response_counts_only_once_it_is_complete() {
    let envoy = Envoy::start("parts", DETACHED);

    let complete = vec![
        Head,
        Body(vec![b"pa"]),
        Body(vec![b"i", b"d"]),
        Body(vec![]),
        Complete,
    ];
    envoy.response.replace(complete);
    assert!(envoy.ask("a", &["1"]).starts_with("201 paid"));
    assert!(envoy.ask("a", &["1"]).starts_with("201 paid"));

    // Each of these responses breaks off, at a later point than the one before.
    let trailers = Trailers(&[["x-sum", "1"]]);
    for (key, broken) in [
        ("b", vec![Reset]),
        ("c", vec![Head, Body(vec![b"pa"]), Reset]),
        ("d", vec![Head, Body(vec![b"paid"]), trailers, Reset]),
    ] {
        envoy.response.replace(broken);
        assert!(envoy.ask(key, &["1"]).starts_with("502 "), "{key}");
        assert!(envoy.ask(key, &["1"]).starts_with("424 "), "{key}");
    }

    // Each of the four keys has run once.
    assert_eq!((envoy.runs.get(), envoy.resets.get()), (4, 0));
}

#[test]
fn a_response_over_32_mib_is_reset_and_its_request_has_failed() {
    let envoy = Envoy::start("long", DETACHED);
    let half: &[u8] = vec![0; 16 << 20].leak();

    // One byte follows the 32 MiB.
    envoy.response.replace(vec![
        Head,
        Body(vec![half, half]),
        Body(vec![b"1"]),
        Complete,
    ]);
    assert!(envoy.ask("a", &["1"]).starts_with("502 "));
    assert!(envoy.ask("a", &["1"]).starts_with("424 "));
    assert_eq!((envoy.runs.get(), envoy.resets.get()), (1, 1));
}

#[test]
fn a_request_whose_configuration_ends_during_its_response_does_not_run_again() {
    // Both configurations share one table.
    let [old, new] = [(); 2].map(|()| Envoy::start("ends_in_response", DETACHED));
    old.response.replace(vec![Head, Body(vec![b"pa"])]);

    // The request runs and gets half a response. Then its client leaves, and its configuration
    // ends.
    let http = old.post("a", "");
    http.send(&["1"]);
    http.run_until(|| old.runs.get() == 1);
    http.end("left");
    old.end();

    assert!(new.ask("a", &["1"]).starts_with("424 "));
    assert_eq!((old.runs.get(), new.runs.get()), (1, 0));
}

/// The default `limits.detached_bytes` has room for two of these bodies.
#[test]
fn bodies_that_arrive_together_share_the_limit_and_the_one_that_is_dropped_has_still_run() {
    let envoy = Envoy::start("shared", DETACHED);
    let body = Body(vec![vec![0; 30 << 20].leak()]);
    envoy.response.replace(vec![Head]);
    let [first, second, dropped] = ["a", "b", "c"].map(|key| envoy.post(key, ""));

    // `send` returns `false`, because a detached request is not forwarded.
    assert!(
        [&first, &second, &dropped]
            .iter()
            .all(|http| !http.send(&["1"]))
    );
    dropped.run_until(|| envoy.runs.get() == 3);

    // The callouts have the numbers 1 to 3. The third body finds no room, and is dropped.
    for callout in [1, 2, 3] {
        envoy.send_part(callout, &body);
    }
    envoy.send_part(3, &Body(vec![b"more"]));

    // The first two break off, which frees their room. The third then ends without its body.
    envoy.send_part(1, &Reset);
    envoy.send_part(2, &Reset);
    dropped.run_until(|| first.is_over.get() && second.is_over.get());
    envoy.send_part(3, &Complete);

    assert!(dropped.answer().starts_with("409 "));
    assert!(envoy.ask("c", &["1"]).contains("response-not-kept"));
    assert_eq!((envoy.runs.get(), envoy.resets.get()), (3, 0));
}
