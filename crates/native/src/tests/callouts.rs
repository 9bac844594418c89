//! A detached request's response, which Envoy delivers in parts.
//!
//! The module sends such a request as a callout. `Envoy::start` takes the name of a table, and more
//! settings for the rule. `ask` takes a key and the body's pieces, and returns the status and the
//! body of the answer. `envoy.response` is what each callout gets, and `Head` is a 201. `runs`
//! counts executions, and `resets` the callouts that the module has reset.

use super::mock_envoy::Envoy;
use super::mock_envoy::Part::{Body, Complete, Head, Reset, Trailers};

const DETACHED: &str = r#", "execution": "detached""#;

#[test]
fn a_response_counts_only_once_it_is_complete() {
    let envoy = Envoy::start("parts", DETACHED);
    // Each row has a key, the parts that arrive, the first answer, and that of the retry.
    for (key, response, first, retried) in [
        (
            "a",
            vec![
                Head,
                Body(vec![b"pa"]),
                Body(vec![b"i", b"d"]),
                Body(vec![]),
                Complete,
            ],
            "201 paid",
            "201 paid",
        ),
        ("b", vec![Reset], "502 ", "424 "),
        ("c", vec![Head, Body(vec![b"pa"]), Reset], "502 ", "424 "),
        (
            "d",
            vec![
                Head,
                Body(vec![b"paid"]),
                Trailers(&[["x-sum", "1"]]),
                Reset,
            ],
            "502 ",
            "424 ",
        ),
    ] {
        envoy.response.replace(response);
        assert!(envoy.ask(key, &["1"]).starts_with(first), "{key}");
        assert!(envoy.ask(key, &["1"]).starts_with(retried), "{key}");
    }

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
    assert!(
        envoy.ask("a", &["1"]).starts_with("502 ") && envoy.ask("a", &["1"]).starts_with("424 ")
    );
    assert_eq!((envoy.runs.get(), envoy.resets.get()), (1, 1));
}

#[test]
fn a_request_whose_configuration_ends_during_its_response_does_not_run_again() {
    // Both configurations share one table.
    let [old, new] = [(); 2].map(|()| Envoy::start("ends_in_response", DETACHED));
    old.response.replace(vec![Head, Body(vec![b"pa"])]);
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

    // The callouts have the numbers 1 to 3, and the third body finds no room.
    for (id, part) in [
        (1, &body),
        (2, &body),
        (3, &body),
        (3, &Body(vec![b"more"])),
        (1, &Reset),
        (2, &Reset),
    ] {
        envoy.send_part(id, part);
    }
    dropped.run_until(|| first.is_over.get() && second.is_over.get());

    // There would be room for it now.
    envoy.send_part(3, &Complete);
    assert!(dropped.answer().starts_with("409 "));
    assert!(envoy.ask("c", &["1"]).contains("response-not-kept"));
    assert_eq!((envoy.runs.get(), envoy.resets.get()), (3, 0));
}
