//! The comparison's work grows in proportion to the rules, and that of the checks to the listeners.
//!
//! Work is counted in allocations, which don't depend on the machine's load. That misses a loop
//! which allocates nothing.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use envoy_yaml::File;
use idempotency_check::{Code, findings};
use serde_json::{Value, json};

use super::listeners::{bootstrap_with_rules, lua, route, routes, sets};
use crate::Scratch;
use crate::harness::{Check, compare_generated};
use crate::matcher::{both, skip_if, when};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

struct Counting;

// SAFETY: each call goes to `System` as it is, and the counter allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller has the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the pointer is from `System`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Makes the `match` of the rule with this number.
type Matcher = fn(usize) -> Value;

/// A bootstrap with a route for each rule. Its scopes, routes and script depend on `version`.
fn bootstrap(count: usize, matcher: Matcher, version: &str) -> String {
    let mut rules = Vec::new();
    let mut list = Vec::new();
    for number in 0..count {
        let scope = json!([{ "header": format!("x-{version}-{number}") }]);
        rules.push(
            json!({ "name": format!("r{number}"), "match": matcher(number), "scope": scope }),
        );
        list.push(route(&format!("/r{number:04}/"), Some(version)));
    }

    let script = lua(&format!("handle:headers():add('x-version', '{version}')"));
    let settings = json!({ "route_config": routes(&list) });
    bootstrap_with_rules(&rules, &[&script, &sets("x-other", "1")], &settings).to_string()
}

/// The allocations of one comparison, in which the scope of each of `count` rules changes.
fn allocations(count: usize, matcher: Matcher) -> usize {
    let scratch = Scratch::new();
    let old = scratch.put("old.json", &bootstrap(count, matcher, "old"));
    let new = File {
        name: "new.json".to_owned(),
        bytes: bootstrap(count, matcher, "new").into_bytes(),
    };

    let before = ALLOCATIONS.get();
    assert!(compare_generated(&new, old.into()).len() >= count);

    ALLOCATIONS.get() - before
}

#[test]
fn four_times_the_rules_take_four_times_the_work() {
    let matchers: [Matcher; 3] = [
        |number| json!({ "path": { "prefix": format!("/r{number:04}/") } }),
        |number| json!({ "path": { "exact": format!("/r{number:04}/pay") } }),
        |number| json!({ "hosts": [format!("r{number:04}.test")] }),
    ];

    for matcher in matchers {
        let few = allocations(100, matcher);
        let many = allocations(400, matcher);

        println!("{}: {few}, then {many}", matcher(0));

        // Linear work grows 4 times, and quadratic work 16 times. The bound is 9/2, or 4.5 times.
        assert!(2 * many < 9 * few);
    }
}

/// A listener whose rule covers `method`, with a matcher that skips some paths for `skipped`.
fn listener(method: &str, skipped: &str) -> Value {
    let rule = json!({ "name": "a", "scope": "shared", "match": { "methods": [method] } });
    let mut bootstrap = bootstrap_with_rules(&[rule], &[], &json!({}));
    let mut listener = bootstrap["static_resources"]["listeners"][0].take();

    let paths = json!({ "safe_regex": { "regex": "/[a-z]{1,50}/[0-9]{1,50}" } });
    let matcher = skip_if(both(
        when(":method", json!({ "exact": skipped })),
        when(":path", paths),
    ));
    let filter = &mut listener["filter_chains"][0]["filters"][0]["typed_config"]["http_filters"][0];
    *filter = json!({ "name": "idempotency", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher",
        "xds_matcher": matcher, "extension_config": filter.take(),
    }});
    listener
}

/// Returns the allocations of checking these listeners, and how many skip a covered request.
fn check_listeners(mut listeners: Vec<Value>) -> (usize, usize) {
    for (number, listener) in listeners.iter_mut().enumerate() {
        listener["name"] = json!(format!("l{number}"));
    }
    let bootstrap = json!({ "static_resources": { "listeners": listeners } });
    let file = File {
        name: "envoy.json".to_owned(),
        bytes: bootstrap.to_string().into_bytes(),
    };

    let before = ALLOCATIONS.get();
    let mut found = findings(file).unwrap();
    let allocations = ALLOCATIONS.get() - before;

    found.retain(|finding| finding.code == Code::MatcherSkips);
    (allocations, found.len())
}

#[test]
fn four_times_the_listeners_take_four_times_the_work() {
    let (few, _) = check_listeners(vec![listener("POST", "GET"); 25]);
    let (many, _) = check_listeners(vec![listener("POST", "GET"); 100]);

    assert!(2 * many < 9 * few, "{few}, then {many}");
}

#[test]
fn a_safe_matcher_is_searched_once_and_hides_no_other() {
    let safe = listener("POST", "PUT");
    let different = (0..10).map(|number| listener("POST", &format!("PU{number}")));

    let (of_equal, _) = check_listeners(vec![safe.clone(); 10]);
    let (of_different, _) = check_listeners(different.collect());
    assert!(
        3 * of_equal < 2 * of_different,
        "{of_equal} and {of_different}"
    );

    // One has another rule, and one another matcher.
    for skipping in [listener("PUT", "PUT"), listener("POST", "POST")] {
        assert_eq!(check_listeners(vec![safe.clone(), skipping]).1, 1);
    }
}

/// The allocations of checking 20 rules, each with its own route, and then `last` routes for `/`.
fn check_own_routes(last: usize) -> usize {
    let mut rules = Vec::new();
    let mut list = Vec::new();
    for number in 0..20 {
        let prefix = format!("/r{number}/");
        let matcher = json!({ "path": { "prefix": prefix } });
        rules.push(json!({ "name": format!("r{number}"), "match": matcher, "scope": "shared" }));
        list.push(route(&prefix, None));
    }
    list.extend(vec![route("/", None); last]);

    let bootstrap = bootstrap_with_rules(&rules, &[], &json!({ "route_config": routes(&list) }));
    let file = File {
        name: "envoy.json".to_owned(),
        bytes: bootstrap.to_string().into_bytes(),
    };

    let before = ALLOCATIONS.get();
    findings(file).unwrap();
    ALLOCATIONS.get() - before
}

#[test]
fn a_catch_all_behind_the_routes_of_the_rules_adds_little_work() {
    let without = check_own_routes(0);
    let with = check_own_routes(1);

    println!("{without}, then {with}");
    assert!(with < 2 * without, "{without}, then {with}");
}

/// The allocations of checking a mesh in which each service has its own filter and unsafe retries.
fn check_mesh(services: usize) -> usize {
    let resources = (0..services).map(|number| {
        format!(
            "---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {{ name: idempotency-{number}, namespace: shop }}
spec:
  selector: {{ matchLabels: {{ app: s{number} }} }}
  pluginConfig:
    store: {{ shared_data: {{}} }}
    rules: [{{ name: pay, match: {{ path: {{ prefix: /r{number}/ }} }}, scope: shared }}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{ name: s{number}, namespace: shop }}
spec:
  hosts: [s{number}]
  http:
  - match: [{{ uri: {{ regex: '/r{number}/[^/]+/pay' }} }}]
    route: [{{ destination: {{ host: s{number} }} }}]
    retries: {{ attempts: 2, retryOn: 5xx }}
"
        )
    });
    let scratch = Scratch::new();
    let check = Check::new([scratch.put("mesh.yaml", &resources.collect::<String>())]);

    let before = ALLOCATIONS.get();
    let report = check.run_json().out;
    let allocations = ALLOCATIONS.get() - before;

    assert_eq!(
        report.matches(r#""code": "route-retries""#).count(),
        services
    );
    allocations
}

#[test]
fn four_times_the_filters_and_routes_of_a_mesh_take_four_times_the_work() {
    let (few, many) = (check_mesh(15), check_mesh(60));

    assert!(2 * many < 9 * few, "{few}, then {many}");
}
