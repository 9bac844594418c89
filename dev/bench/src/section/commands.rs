//! How the time of each subcommand that reads a configuration grows with that configuration. The
//! large input has `TIMES` times the parts of the small one.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use serde_json::{Value, json};

use crate::turns::{median, round};
use crate::{Bench, Fallible, new_command, number};

/// A round takes most of a minute.
const MAX_ROUNDS: u32 = 3;

/// A subcommand's name in the results, and its arguments.
type Step = (&'static str, &'static str);

/// The later steps need the output of `protect`. None connects to the store.
#[rustfmt::skip]
const ON_ENVOY: &[Step] = &[
    ("init", "init - --envoy envoy.json --listener l0 --allow bypassed --store embedded --scope shared --path /api/"),
    ("protect", "protect --offline"),
    ("protect_again", "protect --offline"),
    ("envoy_snippet", "envoy-snippet protected.json --module a.wasm"),
    ("validate", "validate protected.json"),
    ("validate_against", "validate protected.json --against protected.json"),
    ("explain", "explain protected.json --path /api/r1/a/pay -H idempotency-key:a"),
];
const ON_MESH: &[Step] = &[
    ("validate", "validate mesh.json"),
    ("validate_against", "validate mesh.json --against mesh.json"),
];

struct Input {
    steps: &'static [Step],
    /// By their names.
    files: Vec<(&'static str, Value)>,
}

/// What grows, how many of those the small input has, and the input with so many.
type Shape = (&'static str, usize, fn(usize) -> Input);

#[rustfmt::skip]
const SHAPES: [Shape; 8] = [
    ("routes", 100, |count| envoy(1, 1, &each(count, prefix), &[all()])),
    ("regex_routes", 100, |count| envoy(1, 1, &each(count, regex_route), &[all()])),
    ("virtual_hosts", 50, |count| envoy(1, count, &[prefix(1)], &[all()])),
    ("listeners", 10, |count| envoy(count, 1, &each(3, prefix), &[all()])),
    ("rules", 20, |count| envoy(1, 1, &each(count, prefix), &each(count, prefix))),
    ("regex_rules", 20, |count| envoy(1, 1, &each(count, regex_route), &each(count, regex))),
    ("mesh_routes", 100, |count| mesh(1, count)),
    ("mesh_filters", 10, |count| mesh(count, count)),
];

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let program = new_command();
    let program = program.canonicalize()?;
    let times = usize::try_from(number("TIMES", 10)?)?;
    let mut result = json!({});

    for (shape, count, make) in SHAPES {
        let small = make(count);
        let large = make(count * times);
        let mut small_rounds = Vec::new();
        let mut large_rounds = Vec::new();
        for _ in 0..bench.effort.rounds.min(MAX_ROUNDS) {
            small_rounds.push(small.time_steps(&program)?);
            large_rounds.push(large.time_steps(&program)?);
        }

        let size_ratio = round(large.bytes() / small.bytes(), 1);
        println!(
            "{count} and {} {shape}: {size_ratio} × the bytes",
            count * times
        );
        result[shape] = json!({ "counts": [count, count * times], "size_ratio": size_ratio });

        for (index, (name, _)) in small.steps.iter().enumerate() {
            let [small_ms, large_ms] = [&small_rounds, &large_rounds]
                .map(|rounds| median(rounds.iter().map(|steps| steps[index]).collect()));
            let time_ratio = round(large_ms / small_ms, 1);

            println!("  {name:18}{small_ms:8.0} ms{large_ms:8.0} ms{time_ratio:7} ×");
            let milliseconds = [round(small_ms, 1), round(large_ms, 1)];
            result[shape][*name] = json!({ "ms": milliseconds, "time_ratio": time_ratio });
        }
    }
    Ok(result)
}

impl Input {
    fn bytes(&self) -> f64 {
        let sizes = self
            .files
            .iter()
            .map(|(_, content)| content.to_string().len());
        sizes.sum::<usize>() as f64
    }

    /// Runs the steps in a new folder, and returns the milliseconds of each.
    fn time_steps(&self, program: &Path) -> Fallible<Vec<f64>> {
        let folder = tempfile::tempdir()?;
        for (name, content) in &self.files {
            fs::write(folder.path().join(name), format!("{content:#}"))?;
        }

        let mut milliseconds = Vec::new();
        for (_, arguments) in self.steps {
            let start = Instant::now();
            let ended = Command::new(program)
                .args(arguments.split(' '))
                .current_dir(&folder)
                .output()?;
            milliseconds.push(start.elapsed().as_secs_f64() * 1000.0);

            if !ended.status.success() {
                let printed = [ended.stdout, ended.stderr].concat();
                return Err(format!("{arguments}: {}", String::from_utf8_lossy(&printed)).into());
            }
        }
        Ok(milliseconds)
    }
}

fn each(count: usize, make: impl Fn(usize) -> Value) -> Vec<Value> {
    (0..count).map(make).collect()
}

fn all() -> Value {
    json!({ "prefix": "/api/" })
}

fn prefix(number: usize) -> Value {
    json!({ "prefix": format!("/api/r{number}/") })
}

fn regex(number: usize) -> Value {
    json!({ "regex": format!("/api/r{number}/[^/]+/pay") })
}

fn regex_route(number: usize) -> Value {
    json!({ "safe_regex": regex(number) })
}

fn address(port: usize) -> Value {
    json!({ "socket_address": { "address": "127.0.0.1", "port_value": port } })
}

/// A bootstrap with a cluster for each listener, and settings with a rule for each of `rule_paths`.
fn envoy(listeners: usize, hosts: usize, route_paths: &[Value], rule_paths: &[Value]) -> Input {
    let resources = json!({
        "listeners": each(listeners, |number| listener(number, hosts, route_paths)),
        "clusters": each(listeners, cluster),
    });
    let rule = |number: usize| json!({ "name": format!("r{number}"), "match": { "path": rule_paths[number] } });
    let settings = json!({
        "envoy": {
            "file": "envoy.json",
            "output": "protected.json",
            "store": "redis://127.0.0.1:6379",
            "listeners": each(listeners, |number| json!(format!("l{number}"))),
        },
        "defaults": { "scope": "shared", "execution": "detached" },
        "rules": each(rule_paths.len(), rule),
    });

    Input {
        steps: ON_ENVOY,
        files: vec![
            ("envoy.json", json!({ "static_resources": resources })),
            ("idempotency.yaml", settings),
        ],
    }
}

/// Each of its virtual hosts has a route for each of `paths`, and one for all other paths.
fn listener(number: usize, hosts: usize, paths: &[Value]) -> Value {
    let name = format!("l{number}");
    let routes: Vec<Value> = paths
        .iter()
        .chain([&json!({ "prefix": "/" })])
        .map(|path| json!({ "match": path, "route": { "cluster": name } }))
        .collect();
    let host = |host: usize| json!({ "name": format!("h{host}"), "domains": [format!("h{host}.test")], "routes": routes });
    let manager = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": name,
        "route_config": { "virtual_hosts": each(hosts, host) },
        "http_filters": [{ "name": "envoy.filters.http.router" }],
    });

    json!({
        "name": name,
        "address": address(20_000 + number),
        "filter_chains": [{ "filters": [{ "name": "manager", "typed_config": manager }] }],
    })
}

fn cluster(number: usize) -> Value {
    let name = format!("l{number}");
    let endpoints = json!([{ "lb_endpoints": [{ "endpoint": { "address": address(8080) } }] }]);
    json!({ "name": name, "load_assignment": { "cluster_name": name, "endpoints": endpoints } })
}

/// Istio's resources: a `VirtualService` for each service, and a `WasmPlugin` for some of them.
fn mesh(filters: usize, services: usize) -> Input {
    let plugin = |number: usize| {
        json!({
            "apiVersion": "extensions.istio.io/v1alpha1",
            "kind": "WasmPlugin",
            "metadata": { "name": format!("idempotency-{number}"), "namespace": "shop" },
            "spec": {
                "selector": { "matchLabels": { "app": format!("s{number}") } },
                "phase": "STATS",
                "failStrategy": "FAIL_RELOAD",
                "pluginConfig": {
                    "store": { "shared_data": {} },
                    "rules": [{ "name": "pay", "match": { "path": prefix(number) }, "scope": "shared", "fingerprint": { "body": false } }],
                },
            },
        })
    };
    let service = |number: usize| {
        json!({
            "apiVersion": "networking.istio.io/v1",
            "kind": "VirtualService",
            "metadata": { "name": format!("s{number}"), "namespace": "shop" },
            "spec": {
                "hosts": [format!("s{number}")],
                "http": [{
                    "match": [{ "uri": regex(number) }],
                    "route": [{ "destination": { "host": format!("s{number}") } }],
                    "retries": { "attempts": 0 },
                }],
            },
        })
    };

    let items = [each(filters, plugin), each(services, service)].concat();
    Input {
        steps: ON_MESH,
        files: vec![(
            "mesh.json",
            json!({ "apiVersion": "v1", "kind": "List", "items": items }),
        )],
    }
}
