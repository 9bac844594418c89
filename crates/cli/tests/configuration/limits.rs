//! An input that is too large, too deep, or of too many parts ends a subcommand with exit code 2.
//!
//! The message names the limit. Each command runs with 1 GB of address space, so it must refuse an
//! input before it has built it in memory. Nothing listens on port 1.

use std::os::unix::process::CommandExt as _;

use serde_json::json;
use testkit::cli::{Cli, Ended};
use testkit::exit;
use testkit::scratch::Scratch;

const PLUGIN: &str = "store: {redis: {cluster: redis}}\nrules: [{name: a, scope: shared}]\n";
const SIZE: &str = "the limit of 64 MiB";
const VALUES: &str = "the limit of 1000000 values";
const DEPTH: &str = "the limit of 100 levels";

/// Runs the command with 1 GB of address space.
fn run(arguments: &[&str], input: &str) -> Ended {
    Cli::new(arguments)
        .input(input.as_bytes())
        .with(|command| {
            let limit = libc::rlimit {
                rlim_cur: 1_000_000_000,
                rlim_max: 1_000_000_000,
            };
            // SAFETY: `setrlimit` is one system call, which is safe between fork and exec.
            unsafe {
                command.pre_exec(move || {
                    match libc::setrlimit(libc::RLIMIT_AS, &raw const limit) {
                        0 => Ok(()),
                        _ => Err(std::io::Error::last_os_error()),
                    }
                });
            }
        })
        .run()
}

/// Returns YAML whose aliases expand to 10^`levels` copies of `first`: each level repeats the one
/// before it ten times.
fn alias_bomb(first: &str, levels: usize) -> String {
    let level = |n: usize| format!("a{n}: &a{n} [{}]\n", format!("*a{}, ", n - 1).repeat(10));
    format!(
        "a0: &a0 {first}\n{}",
        (1..=levels).map(level).collect::<String>()
    )
}

/// Returns a `ConfigMap` with these texts as its entries.
fn config_map(entries: &[&str]) -> String {
    let data: serde_json::Map<_, _> = entries
        .iter()
        .zip(0..)
        .map(|(text, n)| (format!("e{n}"), json!(text)))
        .collect();
    json!({"kind": "ConfigMap", "data": data}).to_string()
}

#[test]
fn an_endless_input_is_refused_wherever_a_file_is_read() {
    let scratch = Scratch::new();
    let plugin = scratch.put("plugin.yaml", PLUGIN);

    for line in [
        "validate /dev/zero",
        "envoy-snippet /dev/zero",
        "run --upstream http://127.0.0.1:1 --config /dev/zero",
        "explain /dev/zero --path /",
        "explain PLUGIN --path / --body /dev/zero",
        "explain PLUGIN --har /dev/zero",
        "resolve --redis redis://127.0.0.1:1 --config PLUGIN --redis-key a --status 200 --yes --body /dev/zero",
        "inspect --redis redis://127.0.0.1:1 --config /dev/zero --key a",
    ] {
        let arguments: Vec<&str> = line
            .split(' ')
            .map(|word| if word == "PLUGIN" { &plugin } else { word })
            .collect();
        run(&arguments, "").expect(exit::USAGE, SIZE);
    }

    run(
        &[
            "explain",
            &plugin,
            "--curl",
            "curl -d @/dev/zero http://127.0.0.1:1/",
        ],
        "",
    )
    .expect(exit::USAGE, SIZE);

    // The standard input has one byte more than 64 MiB.
    run(&["validate", "-"], &" ".repeat((64 << 20) + 1)).expect(exit::USAGE, SIZE);
}

#[test]
fn an_input_of_many_small_parts_is_refused_before_they_fill_the_memory() {
    let scratch = Scratch::new();
    let plugin = scratch.put("plugin.yaml", PLUGIN);
    let forget = ["forget", "-", "--yes", "--redis", "redis://127.0.0.1:1"];
    let values = format!("[{}0]", "0,".repeat(1_000_000));

    run(&forget, &"a\n".repeat(7_000_000)).expect(exit::USAGE, "the limit of 1000000 lines");
    run(&forget, &"a ".repeat(1_000_001)).expect(exit::USAGE, "the limit of 1000000 names");
    run(&forget, &values).expect(exit::USAGE, VALUES);
    run(&["explain", &plugin, "--har", "-"], &values).expect(exit::USAGE, VALUES);
}

#[test]
fn a_curl_command_of_many_small_parts_is_refused() {
    let scratch = Scratch::new();
    let values = format!("[{}0]", "0,".repeat(1_000_000));
    let large = scratch.put("large", &"a".repeat(1 << 20));

    // The options of curl, the standard input, and the limit. 65 files of 1 MiB exceed 64 MiB.
    #[rustfmt::skip]
    let rows = [
        ("--json @-".to_owned(), values, VALUES),
        ("-d @-".to_owned(), "a=&".repeat(1_000_000), VALUES),
        ("-d a -H @-".to_owned(), "a:b\n".repeat(10_001), "the limit of 10000 headers"),
        (format!("--data-binary @{large} ").repeat(65), String::new(), SIZE),
    ];
    for (options, input, limit) in rows {
        let curl = format!("curl http://127.0.0.1:1/ {options}");
        run(&["verify", "--dry-run", "--curl", &curl], &input).expect(exit::USAGE, limit);
    }

    run(
        &["verify", "--dry-run", "--curl", "@-"],
        &"-v ".repeat(1_000_001),
    )
    .expect(exit::USAGE, "the limit of 1000000 words");
}

#[test]
fn a_password_and_a_key_set_have_limits_of_their_own() {
    let scratch = Scratch::new();

    // This file has 40 MiB, which is within the general limit of 64 MiB.
    let keys = scratch.put(
        "keys.json",
        &format!(r#"{{"keys": [{}0]}}"#, "0,".repeat(20 << 20)),
    );

    let start = "run --upstream http://127.0.0.1:1 --listen 127.0.0.1:0 --scope";
    #[rustfmt::skip]
    let rows = [
        ("shared --redis 127.0.0.1:1 --redis-password-file /dev/zero", "the limit of 64 KiB"),
        ("shared --store postgres://a@127.0.0.1:1/a --store-password-file /dev/zero", "the limit of 64 KiB"),
        (&format!("jwt:sub --jwt-issuer a --jwt-audience b --jwks {keys}"), "the limit of 4 MiB"),
    ];
    for (rest, limit) in rows {
        run(
            &format!("{start} {rest}").split(' ').collect::<Vec<_>>(),
            "",
        )
        .expect(exit::USAGE, limit);
    }
}

#[test]
fn a_limit_holds_in_a_file_in_its_strings_and_in_the_files_that_it_names() {
    let aliases_in_aliases = (1..200)
        .map(|n| format!("a{n}: &a{n} [*a{}]\n", n - 1))
        .collect::<String>();

    for (text, limit) in [
        ("- ".repeat(100_000), DEPTH),
        ("? ".repeat(100_000), DEPTH),
        ("[".repeat(100_000), DEPTH),
        ("{\"a\":".repeat(100_000), DEPTH),
        (
            format!("{}1{}", "{\"a\":".repeat(10_000), "}".repeat(10_000)),
            DEPTH,
        ),
        (format!("a0: &a0 1\n{aliases_in_aliases}"), DEPTH),
        // These expand to a billion values, and to 10,000 strings of 10 kB.
        (alias_bomb("a", 9), VALUES),
        (alias_bomb(&"a".repeat(10_000), 4), SIZE),
    ] {
        assert_refused_in_every_place(&text, limit);
    }
}

/// Asserts that `text` is refused with a message that names `limit`, wherever it is read from.
fn assert_refused_in_every_place(text: &str, limit: &str) {
    let scratch = Scratch::new();

    // The text is a file, the standard input, and an entry of a `ConfigMap` inside another.
    let file = scratch.put("deep.yaml", text);
    run(&["validate", &file], "").expect(exit::USAGE, limit);
    run(&["envoy-snippet", "-"], text).expect(exit::USAGE, limit);
    run(&["validate", "-"], &config_map(&[&config_map(&[text])])).expect(exit::USAGE, limit);

    // The text is the file from which a bootstrap takes its listeners.
    let bootstrap =
        json!({"dynamic_resources": {"lds_config": {"path_config_source": {"path": file}}}});
    run(&["validate", "-"], &bootstrap.to_string())
        .expect(exit::USAGE, limit)
        .expect(exit::USAGE, "deep.yaml: line ");
}

#[test]
fn a_string_that_never_ends_is_refused_by_the_number_of_its_lines() {
    let unclosed = format!("[\"{}", "\n".repeat(1_001_000));
    run(&["validate", "-"], &unclosed).expect(exit::USAGE, "the limit of 1000000 separators");
}

#[test]
fn the_documents_in_strings_share_the_limits_of_their_file() {
    // This expands to more than half of the million values that are allowed. The unknown alias at
    // its end makes it invalid, so the command counts its values but need not build them.
    let half = alias_bomb("[a, a, a, a]", 5) + "end: *unknown";
    run(&["validate", "-"], &config_map(&[&half])).expect(exit::FINDINGS, "no-filter");
    run(&["validate", "-"], &config_map(&[&half, &half])).expect(exit::USAGE, VALUES);
}

#[test]
fn a_file_at_the_limit_of_nesting_is_read() {
    // The document itself is the first level. The finding `no-filter` shows that it was read.
    let nested = |levels: usize| {
        format!(
            "kind: Other\nspec: {}{}",
            "[".repeat(levels - 1),
            "]".repeat(levels - 1)
        )
    };
    run(&["validate", "-"], &nested(100)).expect(exit::FINDINGS, "no-filter");
    run(&["validate", "-"], &nested(101)).expect(exit::USAGE, DEPTH);
}

#[test]
fn too_many_routes_are_refused_before_they_are_checked() {
    let scratch = Scratch::new();
    let rules = scratch.put(
        "rules.yaml",
        "rules: [{name: a, scope: shared, execution: detached}]",
    );
    let into = ["envoy-snippet", &rules, "--into", "-"];

    run(&into, &bootstrap(10_001)).expect(
        exit::USAGE,
        "cover 10001 routes, more than the limit of 10000",
    );
    run(&["validate", "-"], &bootstrap(200_000)).expect(exit::USAGE, VALUES);
}

/// Returns a bootstrap with this many equal routes. Each has a `runtime_fraction`, so it may pass a
/// request on to the next one, and none is unreachable.
fn bootstrap(route_count: usize) -> String {
    let aliases = ", *route".repeat(route_count - 1);
    format!(
        "static_resources:
  listeners:
  - name: ingress
    address: {{socket_address: {{address: 127.0.0.1, port_value: 10000}}}}
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          '@type': type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          http_filters: [{{name: envoy.filters.http.router}}]
          route_config:
            virtual_hosts:
            - domains: ['*']
              routes: [&route {{match: {{prefix: /, runtime_fraction: {{}}}}, route: {{cluster: shop}}}}{aliases}]
"
    )
}
