//! `protect` compares with its last output, and a change that harms retries is not written.
//!
//! `REDIS` and `POSTGRES` name stores on port 1.

use testkit::exit;

use super::{Folder, POSTGRES, REDIS, RULES, without_writing};

#[test]
fn a_missing_output_is_a_first_run_and_says_so() {
    let folder = Folder::new(&[REDIS]);

    folder
        .protect_offline()
        .expect(0, "this is a first run, and there is no earlier");

    let second = without_writing(&folder, || folder.protect_offline()).expect(0, "");
    assert!(!second.err.contains("first run"), "{second:?}");
}

#[test]
fn a_change_that_would_charge_again_writes_neither_file_until_it_is_allowed() {
    let folder = Folder::protected(&[REDIS]);
    // The module is out of date, so both files would change.
    folder
        .0
        .put("idempotency.wasm", "\0asm of an older version");
    folder.edit(
        "idempotency.yaml",
        "scope: shared",
        "scope: [{ authorization: true }]",
    );

    // The second run is refused too: the first has not recorded the change as known.
    for _ in 0..2 {
        without_writing(&folder, || folder.protect_offline())
            .expect(exit::FINDINGS, "[changed-scope]");
    }

    folder
        .run("protect --offline --allow changed-scope")
        .expect(0, "wrote protected.yaml");
    folder.protect_offline().expect(0, "");
}

#[test]
fn each_change_of_the_store_is_an_error() {
    // Here Envoy's own address of the store stays the same, while the store behind it moves.
    let behind_service = "store: redis://127.0.0.1:1\n  store_service: 127.0.0.1:9000";
    let moved_behind_service = behind_service.replace(":1\n", ":2\n");
    let in_container = "store: redis://127.0.0.1:1\n  seen_by_envoy: { address: 127.0.0.2:6379 }";
    let moved_in_container = in_container.replace(":1\n", ":2\n");
    // Here Envoy calls another store service, whose database the settings don't name.
    let via_host = format!("{POSTGRES}\n  seen_by_envoy: {{ address: 127.0.0.2:9000 }}");
    let via_other_host = via_host.replace("127.0.0.2", "127.0.0.3");
    let by_option = "store: postgres:///payments?host=127.0.0.1&port=1&user=shop";

    for (old, new) in [
        (REDIS, "store: redis://127.0.0.1:2"),
        (REDIS, POSTGRES),
        (REDIS, "store: embedded"),
        (POSTGRES, "store: postgres://shop@127.0.0.1:1/other"),
        (POSTGRES, "store: postgres://shop@127.0.0.2:1/payments"),
        (POSTGRES, "store: postgres://other@127.0.0.1:1/payments"),
        (POSTGRES, behind_service),
        (behind_service, &moved_behind_service),
        (behind_service, POSTGRES),
        (in_container, &moved_in_container),
        (&via_host, &via_other_host),
        (by_option, &by_option.replace("127.0.0.1", "127.0.0.2")),
        (POSTGRES, &format!("{POSTGRES}?options=-csearch_path%3Da")),
    ] {
        let folder = Folder::protected(&[old]);
        folder.edit("idempotency.yaml", old, new);

        without_writing(&folder, || folder.protect_offline())
            .expect(exit::FINDINGS, "[changed-store]");
        folder
            .run("protect --offline --allow changed-store")
            .expect(0, "");
    }
}

/// Only the flag can allow this change, and no `validate --allow` comment in either input.
#[test]
fn no_comment_accepts_another_store() {
    for file in ["envoy.yaml", "idempotency.yaml"] {
        let folder = Folder::new(&[POSTGRES]);
        let comment = "# validate --allow changed-store\n";
        folder
            .0
            .put(file, &format!("{comment}{}", folder.text(file)));
        folder.protect_offline().expect(0, "");

        folder.edit("idempotency.yaml", "1/payments", "1/other");

        folder
            .protect_offline()
            .expect(exit::FINDINGS, "[changed-store]");
    }
}

#[test]
fn a_comment_in_an_xds_file_does_not_accept_another_store() {
    let folder = Folder::new(&[REDIS]);
    let clusters = "# validate --allow changed-store\nresources: []\n";
    folder.0.put("clusters.yaml", clusters);
    let reference =
        "dynamic_resources: { cds_config: { path_config_source: { path: clusters.yaml } } }";
    let bootstrap = format!("{}{reference}\n", folder.text("envoy.yaml"));
    folder.0.put("envoy.yaml", &bootstrap);
    folder.protect_offline().expect(0, "");

    folder.edit("idempotency.yaml", "127.0.0.1:1", "127.0.0.1:2");

    folder
        .protect_offline()
        .expect(exit::FINDINGS, "[changed-store]");
}

#[test]
fn a_new_name_of_the_output_makes_no_first_run() {
    // The last output is that of `protect`, or that of a user's script with `envoy-snippet`.
    let of_protect = Folder::protected(&[REDIS]);
    let of_script = Folder::new(&[REDIS]);
    let script = "envoy-snippet idempotency.yaml --into envoy.yaml --module idempotency.wasm --redis 127.0.0.1:1 \
                  --output protected.yaml";
    of_script.run(script).expect(0, "");

    for folder in [of_protect, of_script] {
        let edited = "store: redis://127.0.0.1:2\n  output: new.yaml";
        folder.edit("idempotency.yaml", REDIS, edited);

        // It finds the old output, and asks for a rename. After that, it sees the changed store.
        without_writing(&folder, || folder.protect_offline())
            .expect(exit::FINDINGS, "rename protected.yaml to new.yaml");

        let path = |name| folder.0.path().join(name);
        std::fs::rename(path("protected.yaml"), path("new.yaml")).unwrap();
        folder
            .protect_offline()
            .expect(exit::FINDINGS, "[changed-store]");
    }
}

#[test]
fn another_way_to_the_same_store_is_quiet() {
    for (old, addition) in [
        (POSTGRES, "store_service: 127.0.0.1:9100"),
        (POSTGRES, "store_password_file: password"),
        (POSTGRES, "store_limit: 20GiB"),
        (REDIS, "store_service: 127.0.0.1:9000"),
    ] {
        let folder = Folder::protected(&[old]);
        folder.edit("idempotency.yaml", old, &format!("{old}\n  {addition}"));

        let ended = folder.protect_offline().expect(0, "");

        assert!(!ended.err.contains("[changed-"), "{addition}: {ended:?}");
    }
}

#[test]
fn a_timeout_or_a_tls_option_in_the_url_of_postgresql_is_quiet() {
    for option in ["connect_timeout=5", "keepalives_idle=30", "sslmode=require"] {
        let folder = Folder::protected(&[POSTGRES]);
        folder.edit(
            "idempotency.yaml",
            POSTGRES,
            &format!("{POSTGRES}?{option}"),
        );

        let ended = folder.protect_offline().expect(0, "");

        assert!(!ended.err.contains("[changed-"), "{option}: {ended:?}");
    }
}

#[test]
fn validate_sees_another_database_in_the_outputs_and_in_the_settings() {
    let folder = Folder::protected(&[POSTGRES]);
    folder
        .0
        .put("old-output.yaml", &folder.text("protected.yaml"));
    folder
        .0
        .put("old-settings.yaml", &folder.text("idempotency.yaml"));

    folder.edit("idempotency.yaml", "1/payments", "1/other");
    folder
        .run("protect --offline --allow changed-store")
        .expect(0, "");

    for files in [
        "--against old-output.yaml",
        "idempotency.yaml --against old-settings.yaml",
    ] {
        folder
            .run(&format!("validate --strict {files}"))
            .expect(exit::FINDINGS, "changed-store");
    }
}

/// A user moves from a script with `envoy-snippet` to `protect`, with the same settings.
#[test]
fn a_file_of_envoy_snippet_gets_only_a_heading_and_notes() {
    let settings = "store: { redis: { cluster: own-link, key_prefix: 'shop:' } }\nexecute_cluster: idempotency-execute\n";
    let rules = RULES.replace("mode:", "execute_timeout: 1m\n  mode:");
    let folder = Folder::new(&[]);
    folder
        .0
        .put("idempotency.yaml", &format!("{settings}{rules}"));
    let script = "envoy-snippet idempotency.yaml --into envoy.yaml --module idempotency.wasm --redis 127.0.0.1:1 \
                  --user shop --password-file password --against protected.yaml --output protected.yaml";
    folder.run(script).expect(0, "");
    let of_script = folder.output();

    let section = format!(
        "envoy:\n  file: envoy.yaml\n  {REDIS}\n  redis_user: shop\n  store_password_file: password\n"
    );
    folder
        .0
        .put("idempotency.yaml", &format!("{section}{settings}{rules}"));
    let report = folder.run("protect --offline --json").expect(0, "").json();

    assert_eq!(report["findings"], serde_json::json!([]));
    // The heading is a comment, so the parsed output doesn't have it.
    let mut of_protect = folder.output();
    remove_notes(&mut of_protect);
    assert_eq!(of_protect, of_script);

    // The script still gives its old output, although the settings now have the section `envoy`.
    folder
        .run(script)
        .expect(0, "the field `envoy` is left out");
    assert_eq!(folder.output(), of_script);
}

/// `protect` keeps notes for its next comparison in the metadata of the last cluster.
pub fn remove_notes(output: &mut serde_json::Value) {
    let clusters = output["static_resources"]["clusters"]
        .as_array_mut()
        .unwrap();
    let last = clusters.last_mut().unwrap().as_object_mut().unwrap();
    last.remove("metadata");
}

/// 0.11.0 has accepted this setting, and copied it into its output.
#[test]
fn an_output_with_a_removed_setting_is_still_compared() {
    let folder = Folder::protected(&[REDIS]);
    folder.edit(
        "protected.yaml",
        r#""redis": {"#,
        r#""redis": { "near_cache": { "ttl": "60s" },"#,
    );
    folder.edit(
        "idempotency.yaml",
        "scope: shared",
        "scope: [{ authorization: true }]",
    );

    for line in [
        "protect --offline",
        "envoy-snippet idempotency.yaml --into envoy.yaml --against protected.yaml",
    ] {
        without_writing(&folder, || folder.run(line)).expect(exit::FINDINGS, "[changed-scope]");
    }
    folder
        .run("protect --offline --allow changed-scope")
        .expect(0, "wrote protected.yaml");
}
