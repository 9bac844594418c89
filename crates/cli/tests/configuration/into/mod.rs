//! `envoy-snippet --into` adds the filter to a user's bootstrap. This module has what its tests
//! share.

mod access_log;
mod cluster_kinds;
mod cors;
mod coverage;
mod edits;
mod fallback;
mod guardless;
mod meaning;
mod outcomes;
mod process;
mod protected;
mod remedies;
mod retries;
mod running;
mod safe_ways;
mod skipping;
mod storefront;
mod text;
mod tracing;
mod transcoder;
mod try_limits;
mod validating;
mod warnings;

use testkit::Wasm;
use testkit::cli::{Ended, run_in};
use testkit::manifests::edit;
use testkit::scratch::Scratch;

/// A bootstrap with the listener `ingress`, CORS, `jwt_authn`, and routes that retry twice on 5xx.
const SHOP: &str = include_str!("shop.yaml");
const RULES: &str = "defaults:
  scope: [{ jwt_claim: sub, metadata_key: jwt }]
  execution: detached
  execute_timeout: 2m
  respond_timeout: 30s
  in_flight: wait
  wait_timeout: 30s
rules:
- { name: payments, match: { path: { prefix: /payments } } }
";

/// Runs `envoy-snippet --into` with `more` flags. Checks that it leaves the user's file alone, and
/// prints no file after an error.
fn insert(rules: &str, bootstrap: &str, more: &[&str]) -> Ended {
    let (scratch, module) = (
        Scratch::with_files(&[("idempotency.yaml", rules), ("envoy.yaml", bootstrap)]),
        Wasm::Dist.path(),
    );
    let line = [
        "envoy-snippet",
        "idempotency.yaml",
        "--into",
        "envoy.yaml",
        "--module",
        module.to_str().unwrap(),
    ];
    let ended = run_in(scratch.path(), &[&line, more].concat());
    assert_eq!(
        std::fs::read_to_string(scratch.path().join("envoy.yaml")).unwrap(),
        bootstrap
    );
    assert!(ended.code == 0 || ended.out.is_empty(), "{ended:#?}");
    ended
}

/// Lets a shop's table touch retries, so that both listeners get the retry guard.
fn needing_guard(shop: &str) -> String {
    let removal = "request_headers_to_remove: [x-envoy-max-retries]\n            virtual_hosts:";

    edit(shop, "virtual_hosts:", removal)
}

/// The shop with a second listener, whose first route denies the payments.
fn with_public_listener(port: u16) -> String {
    let listener =
        &SHOP[SHOP.find("  - name: ingress").unwrap()..SHOP.find("\n  clusters:").unwrap()];
    let denial = "routes:\n              - { match: { prefix: /payments }, direct_response: { status: 403 } }\n";
    let public = edit(listener, "routes:\n", denial)
        .replace("ingress", "public")
        .replace("10000", &port.to_string());
    edit(SHOP, "\n  clusters:", &format!("{public}\n  clusters:"))
}
