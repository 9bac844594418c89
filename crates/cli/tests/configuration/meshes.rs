//! `envoy-snippet` prints the way to the store service, and `validate` finds mistakes in it.
//!
//! The *store service* is `serve-store`, through which the filter reaches a database, here by the
//! cluster `store`. `FILTER` is a configuration that needs a *body reader*, a second instance of
//! the module in front. Each case is a file with all its findings, as `SEVERITY/CODE TEXT`.

use testkit::cli::run;
use testkit::exit;
use testkit::files::read;
use testkit::manifests::{FILTER, edit, with_redis};
use testkit::scratch::Scratch;

use super::Cases;

#[test]
fn the_snippet_has_the_store_service_and_the_reader_and_its_cluster_needs_http2() {
    let scratch = Scratch::new();
    let plugin = scratch.put(
        "plugin.yaml",
        &with_redis(FILTER, "store", "service: { token_env: TOKEN }"),
    );
    let snippet = |more: &[&str]| run(&[&["envoy-snippet", &plugin], more].concat());

    snippet(&[]).expect(exit::USAGE, "add --store-service");
    let parts = snippet(&["--store-service", "127.0.0.1:9000"])
        .expect(0, "port_value: 9000")
        .out;
    let whole = snippet(&["--store-service", "127.0.0.1:9000", "--whole"])
        .expect(0, "body_reader")
        .out;

    let mut cases = Cases::default();
    cases.add(parts, &[]);
    cases.add(&whole, &[]);

    // The cluster speaks HTTP/1.1, the cluster has another name, or the VM doesn't get the token's
    // variable.
    cases.add(
        edit(&whole, "http2_protocol_options", "http_protocol_options"),
        &["error/store-service-http2 explicit_http_config"],
    );
    cases.add(
        edit(&whole, "- name: store\n", "- name: stores\n"),
        &["error/redis-cluster did you mean stores"],
    );
    cases.add(whole.replace("[TOKEN]", "[]"), &["error/environment TOKEN"]);

    // A plain link to Redis is no store service.
    let link = edit(
        &read("envoy/redis.yaml"),
        "\"cluster\": \"redis-link\"",
        "\"service\": {}, \"cluster\": \"redis-link\"",
    );
    cases.add(link, &["error/redis-cluster leads to a Redis listener"]);

    cases.check();
}
