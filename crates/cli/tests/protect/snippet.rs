//! `envoy-snippet` takes the store under `envoy` as `protect` does.

use serde_json::Value;
use testkit::merge::parse_yaml;
use testkit::{FakeService, Protocol, RedisServer, ask, assert_replayed, exit, new_payment};

use super::comparison::remove_notes;
use super::{Folder, POSTGRES, REDIS, RULES, without_writing};

const SNIPPET: &str = "envoy-snippet idempotency.yaml --module idempotency.wasm";
const TLS_LOGIN: &str = "store: rediss://127.0.0.1:1\n  redis_user: shop\n  store_password_file: password\n  \
                         redis_ca: ca.pem";

/// The filter's own settings name a key prefix.
fn folder_with(store: &str) -> Folder {
    let folder = Folder::new(&[store]);
    let prefix = "store: { redis: { key_prefix: 'shop:' } }\nrules:";
    folder.edit("idempotency.yaml", "rules:", prefix);
    folder.0.put("password", "s3cret");
    folder
}

fn print(folder: &Folder, flags: &str) -> Value {
    parse_yaml(&folder.run(&format!("{SNIPPET} {flags}")).expect(0, "").out)
}

fn cluster_names(output: &Value) -> Vec<&Value> {
    let clusters = output["static_resources"]["clusters"].as_array().unwrap();
    clusters.iter().map(|cluster| &cluster["name"]).collect()
}

#[test]
fn the_output_is_that_of_protect() {
    let with_token = format!("{POSTGRES}\n  store_token_file: token");
    #[rustfmt::skip]
    let stores: [(&str, &[&str]); 7] = [
        (REDIS, &[]),
        (TLS_LOGIN, &["ca.pem", "password", "shop"]),
        ("store: [redis://127.0.0.1:1, redis://127.0.0.1:2]", &["envoy.clusters.redis"]),
        ("store: redis://127.0.0.1:1\n  seen_by_envoy: { address: '127.0.0.2:2' }", &["127.0.0.2"]),
        ("store: redis://127.0.0.1:1\n  store_service: 127.0.0.1:9001", &["9001"]),
        (POSTGRES, &["9000", "4s"]),
        (&with_token, &["IDEMPOTENCY_STORE_TOKEN"]),
    ];

    for (store, parts) in stores {
        let folder = folder_with(store);
        let of_snippet = print(&folder, "--into envoy.yaml");
        folder.protect_offline().expect(0, "");
        let mut of_protect = folder.output();
        remove_notes(&mut of_protect);
        assert_eq!(of_snippet, of_protect, "{store}");

        for form in ["", "--whole"] {
            let text = print(&folder, form).to_string();
            for part in parts.iter().chain(&["shop:"]) {
                assert!(text.contains(part), "{store}: no {part} in {text}");
            }
        }
    }
}

#[test]
fn flags_that_repeat_the_store_give_the_same_output_as_without_the_section() {
    let flags = "--redis 127.0.0.1:1 --topology redis --tls --ca ca.pem --user shop --password-file ./password";
    let with_section = Folder::new(&[TLS_LOGIN]);
    let without = Folder::new(&[]);
    without.0.put("idempotency.yaml", RULES);

    for form in ["", "--whole", "--into envoy.yaml"] {
        let flags = format!("{flags} {form}");
        assert_eq!(print(&with_section, &flags), print(&without, &flags));
    }
}

#[test]
fn only_the_embedded_store_gives_way_to_a_flag() {
    let folder = Folder::new(&["store: embedded"]);

    let embedded = print(&folder, "--into envoy.yaml");
    let on_redis = print(&folder, "--into envoy.yaml --redis 127.0.0.1:1");

    assert!(embedded.to_string().contains("shared_data"));
    assert!(!on_redis.to_string().contains("shared_data"));
    assert!(cluster_names(&on_redis).len() > cluster_names(&embedded).len());
}

#[test]
fn a_flag_that_contradicts_the_file_is_refused() {
    #[rustfmt::skip]
    let cases = [
        (REDIS, "--redis 127.0.0.1:2", "--redis contradicts envoy.store in idempotency.yaml"),
        (REDIS, "--redis rediss://127.0.0.1:1", "--redis contradicts envoy.store "),
        (REDIS, "--redis redis://:s3cret@127.0.0.1:1", "--redis contradicts envoy.store "),
        (REDIS, "--tls", "--tls contradicts envoy.store "),
        (REDIS, "--topology redis-cluster", "--topology contradicts envoy.store "),
        (REDIS, "--store-service 127.0.0.1:9000", "--store-service contradicts envoy.store_service"),
        (TLS_LOGIN, "--ca other.pem", "--ca contradicts envoy.redis_ca"),
        (TLS_LOGIN, "--user other --password-file password", "--user contradicts envoy.redis_user"),
        (TLS_LOGIN, "--password-file other", "--password-file contradicts envoy.store_password_file"),
        (POSTGRES, "--redis 127.0.0.1:1", "--redis contradicts envoy.store_service"),
        (POSTGRES, "--store-service 127.0.0.1:9001", "--store-service contradicts envoy.store_service"),
    ];

    for (store, flags, error) in cases {
        let folder = folder_with(store);
        let line = format!("{SNIPPET} --into envoy.yaml --output protected.yaml {flags}");

        let ended = without_writing(&folder, || folder.run(&line)).expect(exit::USAGE, error);
        assert!(!ended.err.contains("s3cret"), "{ended:?}");
    }
}

#[test]
fn the_output_does_not_replace_the_password_file_of_the_section() {
    let folder = folder_with(TLS_LOGIN);

    without_writing(&folder, || {
        folder.run(&format!("{SNIPPET} --output password"))
    })
    .expect(exit::USAGE, "password is also the output");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_payment_runs_once_with_the_login_of_the_section() {
    let redis = RedisServer::start_with(&["--requirepass", "s3cret"]);
    let folder = folder_with(&format!("store: {}", redis.url()));
    // The test's Envoy doesn't start in this folder.
    let password = folder.0.put("password", "s3cret");
    let login = format!("file: envoy.yaml\n  store_password_file: {password}");
    folder.edit("idempotency.yaml", "file: envoy.yaml", &login);
    folder.run("module idempotency.wasm").expect(0, "");
    folder
        .run(&format!(
            "{SNIPPET} --into envoy.yaml --output printed.yaml"
        ))
        .expect(0, "");

    // The heading names the module too, whose path the test's Envoy needs to replace.
    let printed = parse_yaml(&folder.text("printed.yaml"));
    folder.0.put("protected.yaml", &printed.to_string());
    let service = FakeService::start().await;
    let envoy = folder.start_envoy(&service).await;
    let (_, payment) = new_payment("/payments");
    let first = ask(&envoy, Protocol::Http1, &payment).await;

    assert!(first.ran(), "{first:?}");
    assert_replayed(&envoy, &service, Protocol::Http1, &payment, &first).await;
    folder.run("list --config printed.yaml").expect(0, "shop:");
}
