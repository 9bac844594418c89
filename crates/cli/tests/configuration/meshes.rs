//! `envoy-snippet` prints the connection to the store service, and `validate` finds mistakes in it.
//!
//! Each case is a file with all its findings, as `SEVERITY/CODE TEXT`.

use testkit::cli::{Ended, run};
use testkit::exit;
use testkit::files::read;
use testkit::manifests::{FILTER, edit, with_redis};
use testkit::scratch::Scratch;

use super::Cases;

/// Runs `envoy-snippet` on `FILTER`, whose store service is behind the cluster `store`, and has its
/// token in the variable `TOKEN`.
fn snippet(flags: &[&str]) -> Ended {
    let scratch = Scratch::new();
    let plugin = scratch.put(
        "plugin.yaml",
        &with_redis(FILTER, "store", "service: { token_env: TOKEN }"),
    );

    run(&[&["envoy-snippet", &plugin], flags].concat())
}

#[test]
fn the_snippet_needs_the_address_of_the_store_service() {
    snippet(&[]).expect(exit::USAGE, "add --store-service");
}

#[test]
fn the_snippet_has_the_store_service_and_the_reader_and_its_cluster_needs_http2() {
    let parts = snippet(&["--store-service", "127.0.0.1:9000"])
        .expect(0, "port_value: 9000")
        .out;
    let whole = whole_bootstrap();
    let with_http1 = edit(&whole, "http2_protocol_options", "http_protocol_options");

    let mut cases = Cases::default();
    cases.add(parts, &[]);
    cases.add(&whole, &[]);
    cases.add(
        with_http1,
        &["error/store-service-http2 explicit_http_config"],
    );
    cases.check();
}

#[test]
fn a_missing_cluster_or_token_of_the_store_service_is_an_error() {
    let whole = whole_bootstrap();
    let cluster_renamed = edit(&whole, "- name: store\n", "- name: stores\n");
    let variable_not_passed = whole.replace("[TOKEN]", "[]");

    let mut cases = Cases::default();
    cases.add(
        cluster_renamed,
        &["error/redis-cluster did you mean stores"],
    );
    cases.add(variable_not_passed, &["error/environment TOKEN"]);
    cases.check();
}

#[test]
fn a_cluster_that_leads_to_redis_is_no_store_service() {
    let redis_as_service = edit(
        &read("envoy/redis.yaml"),
        "\"cluster\": \"redis-link\"",
        "\"service\": {}, \"cluster\": \"redis-link\"",
    );

    let mut cases = Cases::default();
    cases.add(
        redis_as_service,
        &["error/redis-cluster leads to a Redis listener"],
    );
    cases.check();
}

/// Returns the output of `--whole`, and asserts that it has the body reader.
fn whole_bootstrap() -> String {
    snippet(&["--store-service", "127.0.0.1:9000", "--whole"])
        .expect(0, "body_reader")
        .out
}
