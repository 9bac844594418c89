//! `envoy-snippet` compares its result with the file that it replaces, and says how it was made.
//!
//! The comparison finds changes that harm the retry of an earlier request. With `--output` alone
//! they are warnings, and with `--against` an error leaves the old file in place. `SHOP` has the
//! listener `ingress`, and CORS that allows the header `authorization`.

use serde_json::{Value, json};
use testkit::cli::{Ended, run_in};
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{Wasm, exit, process};

const SHOP: &str = include_str!("into/shop.yaml");
const RULES: &str = "store: { shared_data: {} }
execute_cluster: idempotency-execute
rules:
- name: payments
  match: { path: { prefix: /payments } }
  scope: [{ header: x-account-id }]
  execution: detached
  execute_timeout: 1m
";
const REDIS: &str = "--redis 127.0.0.1:1";
const INTO: &str = "--into envoy.yaml --redis 127.0.0.1:1";
/// The flags of `INTO`, for a replacement that an error stops.
const GUARDED: &str =
    "--into envoy.yaml --redis 127.0.0.1:1 --against protected.yaml --output protected.yaml";

struct Folder(Scratch);

impl Folder {
    fn new() -> Self {
        Self(Scratch::with_files(&[
            ("rules.yaml", RULES),
            ("envoy.yaml", SHOP),
        ]))
    }

    /// A folder in which `protected.yaml` was generated with these flags.
    fn generated(flags: &str) -> Self {
        let folder = Self::new();
        assert_eq!(folder.findings(flags), "");
        folder
    }

    fn run(&self, line: &str) -> Ended {
        run_in(self.0.path(), &line.split_whitespace().collect::<Vec<_>>())
    }

    fn snippet(&self, flags: &str) -> Ended {
        self.run(&format!("envoy-snippet rules.yaml --module a.wasm {flags}"))
    }

    /// Replaces `protected.yaml`, and returns the codes of the comparison.
    #[track_caller]
    fn findings(&self, flags: &str) -> String {
        let report = self.snippet(&format!("{flags} --output protected.yaml --json"));
        let report = report.expect(0, "").json();

        let mut codes = Vec::new();
        for finding in report["findings"].as_array().unwrap() {
            let message = finding["message"].as_str().unwrap();

            // Each finding says what it means for a retry: "retr" matches "retry" and "retries".
            assert!(message.contains("retr"), "{message}");
            assert_eq!(finding["severity"], "warning");
            codes.push(finding["code"].as_str().unwrap());
        }
        codes.join(" ")
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    #[track_caller]
    fn edit(&self, name: &str, from: &str, to: &str) {
        let text = self.read(name);
        assert!(text.contains(from), "{from}");
        self.0.put(name, &text.replace(from, to));
    }

    fn edit_manager(&self, change: impl FnOnce(&mut Value)) {
        let mut bootstrap = parse_yaml(&self.read("envoy.yaml"));
        let listener = &mut bootstrap["static_resources"]["listeners"][0];
        change(&mut listener["filter_chains"][0]["filters"][0]["typed_config"]);
        self.0.put("envoy.yaml", &format!("{bootstrap:#}"));
    }

    /// Adds a part to the scope, which gives each request another record.
    fn change_scope(&self) {
        self.edit(
            "rules.yaml",
            "x-account-id }",
            "x-account-id }, { header: x-tenant }",
        );
    }
}

#[test]
fn a_changed_scope_is_the_last_warning_for_each_kind_of_output() {
    for form in [INTO, "--whole", ""] {
        let folder = Folder::generated(form);
        assert_eq!(folder.findings(form), "");
        folder.change_scope();

        let ended = folder.snippet(&format!("{form} --output protected.yaml"));
        let messages = ended.expect(0, "").err;
        let last = messages.rsplit("warning: ").next().unwrap();
        assert!(last.contains("would run again"), "{messages}");
        assert!(last.contains("[changed-scope]"), "{messages}");
        assert!(folder.read("protected.yaml").contains("x-tenant"));
    }
}

#[test]
fn with_against_an_error_writes_nothing_until_it_is_allowed() {
    let folder = Folder::new();
    folder.snippet(GUARDED).expect(0, "nothing is compared");
    let running = folder.read("protected.yaml");
    folder.change_scope();

    // Nothing is written or printed, whatever the other flags are.
    folder
        .snippet(GUARDED)
        .expect(exit::FINDINGS, "[changed-scope]");
    let misspelled = folder.snippet(&format!("{GUARDED} --allow changed-scop"));
    misspelled.expect(exit::FINDINGS, "no such code");
    let report = folder.snippet(&format!("{GUARDED} --json"));
    let report = report.expect(exit::FINDINGS, "").json();
    assert_eq!(report["findings"][0]["severity"], "error");
    assert_eq!(report.get("yaml"), None);
    let printed = folder.snippet(&format!("{INTO} --against protected.yaml"));
    assert_eq!(printed.expect(exit::FINDINGS, "[changed-scope]").out, "");

    // The file to be replaced is compared even if `--against` names another.
    let misnamed = format!("{INTO} --against envoy.yaml --output protected.yaml");
    folder
        .snippet(&misnamed)
        .expect(exit::FINDINGS, "[changed-scope]");
    assert_eq!(folder.read("protected.yaml"), running);

    let allowed = folder.snippet(&format!("{GUARDED} --allow changed-scope@rule/payments"));
    assert!(!allowed.expect(0, "").err.contains("changed-scope"));
    assert!(folder.read("protected.yaml").contains("x-tenant"));
}

#[test]
fn into_refuses_rules_for_the_native_module_and_names_execute_cluster() {
    let folder = Folder::new();
    let native = "store: { redis: { url: 'redis://127.0.0.1:1' } }\n";
    let embedded = "store: { shared_data: {} }\nexecute_cluster: idempotency-execute\n";
    folder.edit("rules.yaml", embedded, native);

    folder
        .snippet("--into envoy.yaml")
        .expect(exit::USAGE, "execute_cluster");
}

#[test]
fn allow_also_takes_a_warning_about_the_file_itself() {
    let folder = Folder::new();
    folder.snippet(INTO).expect(0, "[idle-connections]");

    let allowed = folder.snippet(&format!("{INTO} --allow idle-connections"));
    let messages = allowed.expect(0, "[scope-forgeable]").err;
    assert!(!messages.contains("[idle-connections]"), "{messages}");
}

#[test]
fn a_file_that_cannot_be_compared_is_never_taken_for_safe() {
    let folder = Folder::new();

    let missing = folder.snippet(&format!("{INTO} --against old.yaml --output new.yaml"));
    missing.expect(exit::USAGE, "old.yaml");
    assert!(!folder.0.path().join("new.yaml").exists());

    folder.0.put("protected.yaml", "a: [");
    folder
        .snippet(GUARDED)
        .expect(exit::USAGE, "protected.yaml");
    assert_eq!(folder.findings(INTO), "not-compared");
}

#[test]
fn a_forgotten_flag_is_a_finding() {
    let folder = Folder::generated(INTO);

    // Without `--into`, the output lacks the user's listeners. Without `--redis`, it has another
    // store.
    for form in ["", "--whole"] {
        let flags = GUARDED.replace("--into envoy.yaml", form);
        folder
            .snippet(&flags)
            .expect(exit::FINDINGS, "lacks the listeners");
    }
    assert_eq!(folder.findings("--into envoy.yaml"), "changed-store");
}

#[test]
fn a_forgotten_flag_of_the_connection_to_redis_is_a_changed_store() {
    for flags in [
        "--tls",
        "--password-file password",
        "--topology redis-cluster",
    ] {
        let folder = Folder::generated(&format!("{INTO} {flags}"));
        assert_eq!(folder.findings(INTO), "changed-store", "{flags}");
    }
}

#[test]
fn a_listener_that_loses_the_filter_is_an_error() {
    let folder = Folder::new();
    let mut bootstrap = parse_yaml(SHOP);
    let listeners = bootstrap["static_resources"]["listeners"].as_array_mut();
    let listeners = listeners.unwrap();
    listeners.push(listeners[0].clone());
    listeners[1]["name"] = json!("second");
    folder.0.put("envoy.yaml", &bootstrap.to_string());

    for earlier in ["--listener ingress", "--listener ingress --listener second"] {
        let line = format!("{INTO} {earlier} --output protected.yaml");
        folder.snippet(&line).expect(0, "");

        let ended = folder.snippet(&format!("{GUARDED} --listener second"));
        ended.expect(
            exit::FINDINGS,
            "the listener ingress no longer has the filter",
        );
    }
}

#[test]
fn a_route_or_a_rule_that_turns_inline_is_a_finding() {
    assert_an_inline_route_is_a_changed_route();
    assert_an_inline_rule_is_a_changed_policy();
}

fn assert_an_inline_route_is_a_changed_route() {
    let folder = Folder::generated(INTO);
    folder.0.put("running.yaml", &folder.read("protected.yaml"));

    // `%PROTOCOL%` needs the client's connection, so the routes fall back to inline.
    folder.edit_manager(|manager| {
        let header = json!({"header": {"key": "x-protocol", "value": "%PROTOCOL%"}});
        manager["route_config"]["request_headers_to_add"] = json!([header]);
    });

    assert!(folder.findings(INTO).starts_with("changed-route"));
    let strict = folder.run("validate --strict protected.yaml --against running.yaml");
    strict.expect(exit::FINDINGS, "its retry gets 424");

    // The file is replaced by now, so a second run finds no change.
    assert_eq!(folder.findings(INTO), "");
}

fn assert_an_inline_rule_is_a_changed_policy() {
    let folder = Folder::generated(INTO);
    let detached = "execution: detached\n  execute_timeout: 1m";
    folder.edit("rules.yaml", detached, "on_abandoned: retain");
    folder.edit("rules.yaml", "execute_cluster: idempotency-execute\n", "");
    assert_eq!(folder.findings(INTO), "changed-policy");
}

#[test]
fn what_a_listener_does_in_front_of_the_filter_is_compared() {
    let set_header = |name: &str, value: &str| {
        let url =
            "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation";
        let append = json!({"header": {"key": name, "value": value}, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"});
        let mutations = json!({"request_mutations": [{"append": append}]});
        json!({"name": name, "typed_config": {"@type": url, "mutations": mutations}})
    };
    let folder = Folder::generated(INTO);

    // Each filter is added to those before it. Only the headers of the scope and of the key matter.
    for (filter, codes) in [
        (set_header("x-other", "1"), ""),
        (
            set_header("x-account-id", "%REQ(x-user)%"),
            "uncertain-change",
        ),
        (
            set_header("idempotency-key", "%REQ(x-key)%"),
            "uncertain-change",
        ),
    ] {
        folder.edit_manager(|manager| {
            let filters = manager["http_filters"].as_array_mut().unwrap();
            filters.insert(0, filter);
        });
        assert_eq!(folder.findings(INTO), codes);
    }

    // The scope's header gets another value.
    folder.edit("envoy.yaml", "%REQ(x-user)%", "%REQ(x-email)%");
    assert_eq!(folder.findings(INTO), "changed-scope");

    // Merging slashes changes the path, which is in the fingerprint.
    folder.edit_manager(|manager| {
        manager["merge_slashes"] = json!(manager["merge_slashes"] != true);
    });
    assert_eq!(folder.findings(INTO), "changed-fingerprint");
}

#[test]
fn browsers_may_send_the_key_after_a_rollback_or_a_finding_says_so() {
    assert_cors_allows_the_key_beside_a_second_header();
    assert_cors_allows_the_key_until_a_rollback_that_is_reported();
}

/// Whether the CORS policy in `protected.yaml` allows the header `Idempotency-Key`.
fn allows_key(folder: &Folder) -> bool {
    let text = folder.read("protected.yaml").to_ascii_lowercase();
    let mut lists = text.lines().filter(|line| line.contains("allow_headers"));
    lists.next().unwrap().contains("idempotency-key")
}

fn assert_cors_allows_the_key_beside_a_second_header() {
    let folder = Folder::generated(INTO);
    let both = "  key: { from: [{ header: Idempotency-Key }, { header: X-Key }] }\n";
    folder.0.put("rules.yaml", &format!("{RULES}{both}"));
    folder.findings(INTO);
    assert!(allows_key(&folder));
}

fn assert_cors_allows_the_key_until_a_rollback_that_is_reported() {
    // The header stays allowed after the rule is turned off.
    let folder = Folder::generated(INTO);
    folder
        .0
        .put("rules.yaml", &format!("{RULES}  mode: \"off\"\n"));
    assert_eq!(folder.findings(INTO), "changed-coverage");
    assert!(allows_key(&folder));

    // A rollback to the user's own file is reported, unless that file allows the header too.
    let removal = "validate --strict envoy.yaml --against protected.yaml --allow no-filter";
    folder
        .run(removal)
        .expect(exit::FINDINGS, "CORS no longer allows the header");
    folder.edit(
        "envoy.yaml",
        "allow_headers: authorization",
        "allow_headers: authorization,idempotency-key",
    );
    folder.run(removal).expect(0, "");
}

#[test]
fn the_first_lines_have_a_command_that_gives_the_same_bytes() {
    for form in [INTO, "--whole --port 1", REDIS] {
        let folder = Folder::generated(&format!("{form} --allow changed-scope"));
        let text = folder.read("protected.yaml");

        let mut lines = text.lines();
        assert!(
            lines
                .next()
                .unwrap()
                .starts_with("# Generated from rules.yaml")
        );
        let command = lines.next().unwrap().strip_prefix("#   idempotency ");
        assert!(!command.unwrap().contains("--allow"));
        assert_eq!(folder.run(command.unwrap()).expect(0, "").out, text);
    }
}

#[test]
fn a_password_in_an_unused_flag_stays_out_of_the_output() {
    let folder = Folder::new();
    let unused = "--whole --topology embedded --redis redis://user:secret@127.0.0.1:1";
    assert!(!folder.snippet(unused).expect(0, "").out.contains("secret"));
}

#[test]
fn envoy_loads_an_output_whose_name_says_json() {
    let folder = Folder::new();
    std::fs::copy(Wasm::Dist.path(), folder.0.path().join("a.wasm")).unwrap();

    for form in [INTO, "--whole"] {
        let yaml = folder.snippet(form).expect(0, "").out;
        folder
            .snippet(&format!("{form} --output out.json"))
            .expect(0, "");

        let json: Value = serde_json::from_str(&folder.read("out.json")).unwrap();
        assert_eq!(
            json["static_resources"],
            parse_yaml(&yaml)["static_resources"]
        );

        let mut envoy = std::process::Command::new(testkit::envoy::binary());
        envoy.args(["--mode", "validate", "-c", "out.json"]);
        process::run(envoy.current_dir(folder.0.path()));
    }
}
