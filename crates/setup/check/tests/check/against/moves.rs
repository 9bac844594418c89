//! Edits that move a request to another route or filter chain, which treats it differently.
//!
//! The rule covers `/pay`, and its scope is the header `x-account`.

use serde_json::{Value, json};

use super::listeners::{SCOPE, assert_found, bootstrap, by_account, route, routes, sets};
use super::{compare_each, summary};

const ERROR: &str = "error changed-route";
const WARNING: &str = "warning changed-route";

/// A route that switches the filter off.
fn off(prefix: &str) -> Value {
    let mut route = route(prefix, None);
    route["metadata"] = json!({ "filter_metadata": { "idempotency": { "off": true } } });
    route
}

/// The route, for requests with `x-batch` only.
fn with_header(mut route: Value) -> Value {
    route["match"]["headers"] = json!([{ "name": "x-batch", "present_match": true }]);
    route
}

/// A table with a plain route for `domain`, and `other_route` for all other hosts.
fn two_hosts(domain: &str, other_route: &Value) -> Value {
    json!({ "virtual_hosts": [
        { "name": "shop", "domains": [domain], "routes": [route("/", None)] },
        { "name": "rest", "domains": ["*"], "routes": [other_route] },
    ] })
}

/// A bootstrap with this route table, and a header mutation filter that a route can configure to
/// set `x-account`.
fn file(table: &Value) -> Value {
    let settings = json!({ "route_config": table });
    bootstrap(&by_account(), &[&sets("x-other", "1")], &settings)
}

#[test]
fn a_payment_that_falls_onto_a_route_without_the_filter_is_reported() {
    let (pay, rest) = (|| route("/pay", None), || route("/", None));
    let by_regex = |regex: &str| json!({ "match": { "safe_regex": { "regex": regex } }, "route": { "cluster": "shop" } });
    let mut disabled = rest();
    disabled["typed_per_filter_config"] = json!({ "wasm": { "disabled": true } });

    let moves = "would move to a route that switches the filter off";

    // Each row has the old routes, the new ones, the finding, and words of its message.
    #[rustfmt::skip]
    let rows: [(&[Value], &[Value], &str, &str); 10] = [
        (&[pay(), off("/")], &[off("/")], ERROR, moves),
        (&[pay(), off("/")], &[off("/"), pay()], ERROR, moves),
        (&[pay(), disabled.clone()], &[disabled], ERROR, moves),
        (&[off("/pay/preview"), rest()], &[off("/pa"), rest()], ERROR, "such as POST /pay"),
        (&[pay(), off("/")], &[route("/pay/cards", None), off("/")], ERROR, moves),
        (&[pay(), off("/")], &[with_header(pay()), off("/")], WARNING, "may move"),
        (&[by_regex("/pay/[0-9]+"), off("/")], &[by_regex("/pay/[0-8]+"), off("/")], WARNING, "don't show"),
        (&[pay(), off("/")], &[route("/search", None), pay(), off("/")], "", ""),
        (&[pay(), off("/")], &[route("/pay/cards", None), pay(), off("/")], "", ""),
        (&[with_header(off("/")), rest()], &[with_header(off("/")), pay(), rest()], "", ""),
    ];

    for (old, new, expected, text) in rows {
        assert_found(file(&routes(old)), file(&routes(new)), expected, text);
    }
}

#[test]
fn a_renamed_domain_leaves_its_payments_to_another_virtual_host() {
    let on = |domain: &str| file(&two_hosts(domain, &off("/")));

    assert_found(on("shop.test"), on("www.shop.test"), ERROR, "shop.test/pay");
    assert_found(on("www.shop.test"), on("*.shop.test"), "", "");
}

#[test]
fn a_renamed_domain_takes_a_request_from_the_route_that_names_its_rule() {
    let on = |domain: &str| {
        // The rule covers `/checkout` only because this route names it.
        let mut naming = route("/checkout", None);
        naming["metadata"] = json!({ "filter_metadata": { "idempotency": { "rule": "pay" } } });

        let mut table = two_hosts(domain, &route("/", None));
        table["virtual_hosts"][0]["routes"] = json!([naming]);
        file(&table)
    };

    let example = "shop.test/checkout";
    assert_found(on("shop.test"), on("www.shop.test"), ERROR, example);
}

/// A setting that can send a request to `other_route` counts only if that treats it differently.
#[test]
fn conditions_that_choose_between_different_routes_are_compared() {
    let rest = route("/", None);

    for (other_route, expected) in [
        (off("/"), WARNING),
        (route("/", Some("a")), SCOPE),
        (route("/", None), ""),
    ] {
        let by_header = routes(&[with_header(other_route.clone()), rest.clone()]);
        let by_host = two_hosts("shop.test", &other_route);

        for (table, setting, value) in [
            (by_header, "internal_only_headers", json!(["x-batch"])),
            (by_host, "ignore_port_in_host_matching", json!(true)),
        ] {
            let mut edited = table.clone();
            edited[setting] = value;
            assert_found(file(&table), file(&edited), expected, setting);
        }
    }
}

/// A chain for the clients of a network, or for all others, whose accounts get this prefix.
fn chain(network: Option<&str>, prefix: &str) -> Value {
    let account = sets("x-account", &format!("{prefix}-%REQ(x-user)%"));
    let mut file = bootstrap(&by_account(), &[&account], &json!({}));

    let mut chain = file["static_resources"]["listeners"][0]["filter_chains"][0].take();
    if let Some(network) = network {
        let ranges = json!([{ "address_prefix": network, "prefix_len": 16 }]);
        chain["filter_chain_match"] = json!({ "source_prefix_ranges": ranges });
    }
    chain
}

fn listener(chains: &[&Value]) -> Value {
    json!({ "static_resources": { "listeners": [{ "name": "ingress", "filter_chains": chains }] } })
}

#[test]
fn filter_chains_are_paired_by_their_conditions() {
    let public = chain(None, "a");
    let office = chain(Some("127.1.0.0"), "b");
    let like_public = chain(Some("127.1.0.0"), "a");
    let mut unfiltered = office.clone();
    unfiltered["filters"] = json!([{ "name": "tcp" }]);

    // Each row has the old chains, the new ones, and the finding.
    #[rustfmt::skip]
    let rows: [(&[&Value], &[&Value], &str); 6] = [
        (&[&public, &office], &[&office, &public], ""),
        (&[&public], &[&like_public, &public], ""),
        (&[&public], &[&public, &office], SCOPE),
        (&[&public], &[&office, &public], SCOPE),
        (&[&public, &office], &[&public], SCOPE),
        (&[&public], &[&public, &unfiltered], "warning changed-coverage"),
    ];
    for (old, new, expected) in rows {
        assert_found(listener(old), listener(new), expected, "clients may move");
    }
}

#[test]
fn a_chain_that_gets_another_network_may_change_the_scope_of_its_clients() {
    let public = chain(None, "a");
    let office = chain(Some("127.1.0.0"), "b");
    let moved_office = chain(Some("127.2.0.0"), "b");

    let edit = (
        listener(&[&public, &office]),
        listener(&[&public, &moved_office]),
    );
    assert_eq!(summary(&compare_each(&[edit])[0]), SCOPE);
}
