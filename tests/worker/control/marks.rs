//! Only the service can set the mark of `not_processed`.
//!
//! The mark is a response header by which the service says that it has done nothing, so that the
//! key is released.

use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use super::{CONTROL, Setup};
use crate::{SECOND, configuration};

const MARK: &str = "stripe-should-retry";

fn rule() -> Value {
    json!({"not_processed": {"header": MARK, "value": "true"}})
}

#[test]
fn a_client_cannot_set_the_mark_through_a_service_that_echoes_headers() {
    for mut setup in Setup::each(&rule()) {
        let id = setup.send(&Request::post("k", "b").with(MARK, "true"));
        let has_arrived = setup.service_got_header(id, MARK);

        // The service fails, and echoes the mark if it has got it. That would release the key.
        setup.respond(
            id,
            500,
            has_arrived.then_some((MARK, "true")).as_slice(),
            "it",
        );
        setup.assert_retry("424 failed", "");
    }
}

/// Where routes name their rules, the filter removes these headers only once it has the claim.
#[test]
fn a_client_cannot_set_the_mark_or_the_control_header_where_routes_name_rules() {
    const ROUTE: &str = "xds/route_metadata/filter_metadata/idempotency";

    for forged in [(MARK, "true"), (CONTROL, "outcome=release")] {
        let (name, value) = forged;
        let request = Request::post("k", "b")
            .with(name, value)
            .attribute(ROUTE, "{}")
            .attribute(&format!("{ROUTE}/rule"), "payments");

        for mut setup in Setup::each(&rule()) {
            let id = setup.send(&request);
            let has_arrived = setup.service_got_header(id, name);

            let echoed = if has_arrived { vec![forged] } else { vec![] };
            setup.respond(id, 500, &echoed, "it");

            setup.assert_retry("424 failed", name);
        }
    }
}

/// The headers of a refusal by an inner filter, which is a second filter behind the service. It
/// refuses the key `another` with 504 after a timeout, and sets the mark because it releases that
/// key.
fn headers_of_an_inner_refusal() -> [(&'static str, String); 3] {
    let detached =
        json!({"execution": "detached", "execute_timeout": "10s", "on_unknown": "release"});
    let whole = configuration(&json!({"execute_cluster": "execute"}), &detached);
    let mut inner = Proxy::new(&Memory::default(), &whole);
    let refused = inner.post("another", "b");
    inner.pass(SECOND * 11);
    let refusal = &inner.received[&refused];
    assert_eq!((refusal.status, refusal.line(MARK)), (504, Some("true")));
    [MARK, "x-idempotency-refusal", "x-idempotency-refused-key"]
        .map(|name| (name, refusal.line(name).unwrap().to_owned()))
}

#[test]
fn the_mark_in_an_inner_filters_refusal_releases_nothing_whatever_its_key() {
    let headers = headers_of_an_inner_refusal();
    let lines = headers
        .each_ref()
        .map(|(name, value)| (*name, value.as_str()));

    // The service passes on that refusal, which fails the record: a retry gets 424. If the service
    // adds `outcome=complete`, the refusal is stored as its response: a retry gets that 504.
    for (control, retry) in [("", "424 failed"), ("outcome=complete", "504 failed")] {
        for mut setup in Setup::each(&rule()) {
            let id = setup.post();
            setup.respond(id, 504, &[&lines[..], &[(CONTROL, control)]].concat(), "it");
            setup.assert_retry(retry, control);
        }
    }
}
