//! `idempotency init` writes a file that every subcommand takes.

use crate::configuration::{Scratch, read};
use crate::records::command::{run, run_in};

#[test]
fn the_file_is_short_and_valid_alone_and_in_a_bootstrap() {
    for options in
        [&[][..], &["--inline", "--on-abandoned", "retain"], &["--timeout", "2m", "--scope", "header:On"]]
    {
        let folder = tempfile::tempdir().unwrap();
        let run = |arguments: &[&str]| run_in(folder.path(), arguments);
        run(&[&["init"], options].concat()).expect(0, "--config idempotency.yaml");
        assert!(read(folder.path().join("idempotency.yaml")).lines().count() < 35);
        run(&["validate", "--strict", "idempotency.yaml"]).expect(0, "ok, rule default");
        let whole = run(&["envoy-snippet", "idempotency.yaml", "--whole"]).expect(0, "").out;
        assert_eq!(whole.contains("idempotency_execute"), !options.contains(&"--inline"));
        std::fs::write(folder.path().join("envoy.yaml"), whole).unwrap();
        run(&["validate", "--strict", "envoy.yaml"]).expect(0, "ok, rule default");
    }
}

#[test]
fn one_caller_has_the_rate_with_responses_of_a_kibibyte() {
    let scratch = Scratch::new();
    for (rate, record_ttl) in [(1, "2m"), (10, "24h"), (145, "24h"), (3000, "1h")] {
        let yaml =
            run(&["init", "-", "--rate", &rate.to_string(), "--record-ttl", record_ttl]).expect(0, "").out;
        let checked = run(&["--json", "validate", &scratch.put("sized.yaml", &yaml)]).expect(0, "").json();
        let filter = &checked["files"][0]["filters"][0];
        let of_one_caller = filter["sustained_keys_per_second"].as_f64().unwrap() * 0.75;
        assert!((of_one_caller - f64::from(rate)).abs() < 0.01, "{filter}");
        assert!(filter["sustained_response_bytes"].as_u64().unwrap() >= 1024, "{filter}");
    }
    run(&["init", "-", "--rate", "146"]).expect(2, "shorten --record-ttl");
    run(&["init", "-", "--record-ttl", "1s"]).expect(2, "record_ttl");
}

#[test]
fn a_file_is_only_replaced_on_request() {
    let scratch = Scratch::new();
    let file = scratch.put("idempotency.yaml", "mine");
    run(&["init", &file]).expect(4, "--force");
    run(&["init", &file, "--force", "--scope", "header:two words"]).expect(2, "two words");
    assert_eq!(read(&file), "mine");
    run(&["init", &file, "--force"]).expect(0, "wrote");
    assert!(read(&file).contains("execution: detached") && read(&file).contains("on_abandoned: takeover"));
}

#[test]
fn the_routes_of_the_bootstrap_allow_the_time_that_the_file_says() {
    let scratch = Scratch::new();
    let snippet =
        |yaml: &str| run(&["envoy-snippet", &scratch.put("own.yaml", yaml), "--whole"]).expect(0, "");
    for (options, timeout) in [
        (&[][..], "29.9s"),
        (&["--timeout=5s"], "4.9s"),
        (&["--timeout=2m", "--grpc"], "119.9s"),
        (&["--recipe=checkout", "--timeout=500ms"], "0.45s"),
        (&["--inline", "--timeout=2m"], "120s"),
        (&["--inline", "--timeout=5s"], "15s"),
    ] {
        let whole = snippet(&run(&[&["init", "-"], options].concat()).expect(0, "").out).out;
        let timeouts: Vec<_> =
            whole.lines().filter_map(|line| line.trim().strip_prefix("timeout: ")).collect();
        assert!(!timeouts.is_empty() && timeouts.iter().all(|it| *it == timeout), "{timeouts:?}");
        run(&["validate", "--strict", "--allow=on_failure", &scratch.put("envoy.yaml", &whole)])
            .expect(0, "ok, rule");
    }
    let usual = scratch.put("usual.yaml", &run(&["init", "-"]).out);
    run(&["envoy-snippet", &usual]).expect(0, " timeout: 29.9s");
    let slow = "rules:\n- { name: slow, match: { path: { prefix: /slow } }, execute_timeout: 2m }\n";
    snippet(&run(&["init", "-"]).out.replace("rules:\n", slow))
        .expect(0, "give rule slow a route of its own");
}
