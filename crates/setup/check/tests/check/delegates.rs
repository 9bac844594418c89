//! Every check resolves Istio's delegates in the same way.
//!
//! A route of a root `VirtualService` may delegate to the routes of another one, here `d`. The
//! filter is on the ingress gateway, with one rule for POST and PATCH under `/pay`. `SAFE` and
//! `UNSAFE` are routes without and with retries after a 5xx.

use testkit::manifests::resource;

use crate::harness::Cases;
use crate::unprotected::{INGRESS, istio, with_hosts};

const RETRIES: &[&str] = &["error/route-retries"];
/// An earlier route takes the covered paths, so the unsafe one may get none of them.
const SHADOWED: &[&str] = &["warning/route-retries can't tell"];
const DELEGATE: &str = "delegate: { name: d }";
const SAFE: &str = "route: [{ destination: { host: pay } }], retries: { attempts: 0 }";
const UNSAFE: &str = "route: [], retries: { attempts: 2, retryOn: 5xx }";

/// A route for this prefix, as an item of a list.
fn at(prefix: &str, action: &str) -> String {
    format!("{{ match: [{{ uri: {{ prefix: {prefix} }} }}], {action} }}, ")
}

/// A route for this method, as an item of a list.
fn on(method: &str, action: &str) -> String {
    format!("{{ match: [{{ method: {{ exact: {method} }} }}], {action} }}, ")
}

fn root(name: &str, host: &str, routes: &str) -> String {
    let spec = format!("hosts: [{host}]\ngateways: [public]\nhttp: [{routes}]");
    resource("VirtualService", name, &spec)
}

fn delegate(routes: &str) -> String {
    resource("VirtualService", "d", &format!("http: [{routes}]"))
}

#[test]
fn a_delegates_routes_stand_in_its_parents_place_and_inherit_its_conditions() {
    let rewrite = format!("rewrite: {{ uri: /pay }}, {SAFE}");
    let always_unsafe = format!("{{ {UNSAFE} }}");
    let delegate_then_unsafe = at("/pay", DELEGATE) + &always_unsafe;

    // A safe route with two matches: the prefix `/pay`, and `other`.
    let pay_or =
        |other| format!("{{ match: [{{ uri: {{ prefix: /pay }} }}, {{ {other} }}], {SAFE} }}");

    let mut cases = Cases::default();

    // Each row has the root's routes, the delegate's routes, and the findings.
    #[rustfmt::skip]
    let rows = [
        (at("/pay", DELEGATE), always_unsafe.clone(), RETRIES),
        (at("/cart", DELEGATE), always_unsafe, &[]),
        (on("GET", DELEGATE), at("/pay", UNSAFE), &[]),
        (on("GET", DELEGATE), at("/api", &rewrite), &[]),
        (at("/api", DELEGATE), on("POST", &rewrite), &["warning/bypassed may rewrite /api to"]),
        (at("/pay", SAFE) + &at("/", DELEGATE), at("/", UNSAFE), SHADOWED),
        (delegate_then_unsafe.clone(), format!("{{ {SAFE} }}"), SHADOWED),
        (delegate_then_unsafe.clone(), at("/pay/old", SAFE), RETRIES),
        // Istio drops a route that is wider than its parent.
        (delegate_then_unsafe.clone(), at("/", SAFE), RETRIES),
        (at("/pay", DELEGATE), at("/", UNSAFE), &[]),
        // Istio drops the whole route if one of its matches conflicts with the parent's.
        (delegate_then_unsafe.clone(), pay_or("uri: { prefix: /refunds }"), RETRIES),
        (delegate_then_unsafe.clone(), pay_or("uri: { prefix: /Pay }"), RETRIES),
        (delegate_then_unsafe.clone(), pay_or("uri: { regex: /pay/.* }"), RETRIES),
        (delegate_then_unsafe.clone(), pay_or("ignoreUriCase: true"), RETRIES),
        (delegate_then_unsafe, pay_or("uri: { exact: /pay/a }, port: 80"), SHADOWED),
        // No root delegates to `d`, so its routes are checked on their own.
        (at("/pay", SAFE), at("/pay", UNSAFE), RETRIES),
        (at("/pay", SAFE), at("/api", &rewrite), &["warning/bypassed may rewrite /api to"]),
    ];
    for (outer, inner, findings) in rows {
        let routes = root("v", "pay.example", &outer) + &delegate(&inner);
        cases.add(istio(INGRESS) + &routes, findings);
    }
    cases.check();
}

#[test]
fn a_delegates_route_inherits_the_retries_and_the_rewrite_that_it_lacks() {
    const FORWARD: &str = "route: [{ destination: { host: pay } }]";
    let retrying = |policy| at("/", &format!("retries: {{ {policy} }}, {DELEGATE}"));
    let on_5xx = retrying("attempts: 2, retryOn: 5xx");
    let short_tries = retrying("attempts: 2, retryOn: connect-failure, perTryTimeout: 1s");
    let rewriting = at("/api/", &format!("rewrite: {{ uri: / }}, {DELEGATE}")) + &at("/pay", SAFE);
    let rewrite_elsewhere = format!("rewrite: {{ uri: /cart/ }}, {SAFE}");

    let mut cases = Cases::default();

    // Each row has the root's routes, the delegate, and the findings.
    #[rustfmt::skip]
    let rows = [
        (&on_5xx, delegate(&at("/pay", FORWARD)), RETRIES),
        (&on_5xx, delegate(&(at("/pay/a", FORWARD) + &at("/pay/b", FORWARD))), RETRIES),
        (&on_5xx, delegate(&(at("/pay", SAFE) + &at("/cart", FORWARD))), &[]),
        (&short_tries, delegate(&at("/pay", FORWARD)), &["warning/route-retries perTryTimeout"]),
        (&retrying("attempts: 0"), delegate(&at("/pay", FORWARD)), &[]),
        (&rewriting, delegate(&on("POST", SAFE)), &["warning/bypassed may rewrite /api/pay to"]),
        (&rewriting, delegate(&on("POST", &rewrite_elsewhere)), &[]),
        (&rewriting, delegate(&at("/api/v1/", SAFE)), &["warning/bypassed inherits the rewrite from"]),
        (&rewriting, delegate(&at("/shop/", SAFE)), &[]),
        // The files lack the delegate.
        (&on_5xx, String::new(), RETRIES),
    ];
    for (outer, inner, findings) in rows {
        let routes = root("v", "pay.example", outer) + &inner;
        cases.add(istio(INGRESS) + &routes, findings);
    }
    cases.check();
}

/// The files have a root without its delegate, or a delegate without its root.
#[test]
fn half_a_delegation_says_nothing_about_other_routes() {
    let pay = |action| root("d", "pay.example", &at("/pay", action));
    let delegating = at("/pay", DELEGATE);

    let mut cases = Cases::default();

    // Each row has the routes of `www.example`, which the rule doesn't cover, another resource, and
    // the findings.
    #[rustfmt::skip]
    let rows = [
        // A resource with hosts is no delegate.
        (delegating.clone(), pay(UNSAFE), RETRIES),
        (delegating + &at("/", SAFE), pay(SAFE), &["warning/rule-hosts"]),
        (at("/", SAFE), delegate(&at("/pay", SAFE)), &[]),
    ];
    for (www, other, findings) in rows {
        let routes = root("www", "www.example", &www) + &other;
        cases.add(
            with_hosts(&istio(INGRESS), "pay.example") + &routes,
            findings,
        );
    }
    cases.check();
}
