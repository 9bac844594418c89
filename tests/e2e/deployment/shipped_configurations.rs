//! The configurations of `envoy/`, run as they are shipped.
//!
//! Only the clusters' addresses are changed, to point at the test's servers.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use idempotency::request::key::hex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use testkit::envoy::config::repository;
use testkit::*;

const REDIS_NAME: &str = "DNS:redis.example.com";
/// The commands that envoy/redis-tls.yaml grants.
const GRANTED: &str = "+eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire +set +getrange +setrange +strlen";

/// Raises the timeouts to tolerate a busy machine.
fn unhurried_link(bootstrap: &mut Value) {
    slow_down_link(bootstrap, "8s", "3s");
}

/// Sets the filter's timeout for Redis, and that of the link's `redis_proxy` for one command.
fn slow_down_link(bootstrap: &mut Value, timeout: &str, op_timeout: &str) {
    replace_text(
        bootstrap,
        "\"timeout\": \"250ms\"",
        &format!("\"timeout\": \"{timeout}\""),
    );
    let listeners = bootstrap["static_resources"]["listeners"]
        .as_array_mut()
        .unwrap();
    let proxy = listeners
        .iter_mut()
        .find(|listener| listener["name"] == "redis_proxy")
        .unwrap();
    let settings = &mut proxy["filter_chains"][0]["filters"][0]["typed_config"]["settings"];
    assert_eq!(settings["op_timeout"], "0.1s");
    settings["op_timeout"] = json!(op_timeout);
}

/// A keyed request is refused, and the upstream does not run.
async fn refuses(addr: SocketAddr, fake_service: &FakeService) -> Response {
    let key = unique_key();
    let answer = send_once(
        addr,
        Protocol::Http1,
        &Request::post("/pay").key(&key).body("x"),
    )
    .await
    .unwrap();
    assert!(answer.status >= 500, "{answer:?}");
    assert_eq!(fake_service.executions_of(&key), 0);
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn the_self_contained_configurations_run_a_key_once() {
    let fake_service = FakeService::start().await;
    // Each file comes with how many of the three payments it executes detached. The last two
    // execute `/streams/` inline.
    for (file, expected_detached) in [("least-privilege", 3), ("detached", 2), ("detached-rds", 2)]
    {
        let envoy = Envoy::shipped(shipped(
            &format!("envoy/{file}.yaml"),
            &[("payments", &[fake_service.addr()])],
        ))
        .start()
        .await;
        for path in ["/pay", "/atomic/pay", "/streams/pay"] {
            assert_runs_once(&envoy, &fake_service, path).await;
        }

        let detached = envoy.stat("wasmcustom.idempotency.detached").await;
        assert_eq!(detached, expected_detached, "{file}");
    }
}

/// The file with three more rules in front, which take seconds where the table's rows take minutes.
fn with_short_times(file: &str, service: &Port) -> Value {
    let mut bootstrap = shipped(file, &[("payments", &[service.addr()])]);
    replace_text(
        &mut bootstrap,
        "\"rules\": [",
        &format!("\"rules\": [{},", table::SHORT_TIMES.join(",")),
    );
    bootstrap
}

#[tokio::test(flavor = "multi_thread")]
async fn the_configuration_on_shared_data_matches_the_readme_table_until_a_restart() {
    let service = Port::new();
    let envoy = Envoy::shipped(with_short_times("envoy/embedded.yaml", &service))
        .start()
        .await;
    let table = table::Table::new(&[envoy.addr()]);
    table
        .assert_rows_without_a_crash(&table.start_service(service.addr()).await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_configuration_on_redis_matches_the_readme_table() {
    let (service, redis) = (Port::new(), Redis::start().await);
    let mut bootstrap = with_short_times("envoy/redis.yaml", &service);
    // The timeouts are raised for a busy machine, as far as the added rules' short leases allow.
    slow_down_link(&mut bootstrap, "1s", "0.4s");
    move_cluster(&mut bootstrap, "redis", redis.addr());
    let mut envoy = Envoy::shipped(bootstrap).start().await;

    let table = table::Table::new(&[envoy.addr()]);
    let fake_service = table.start_service(service.addr()).await;
    table.assert_rows_without_a_crash(&fake_service).await;

    let crash = async || {
        envoy.kill9();
        envoy.restart().await;
    };
    table
        .assert_crash_runs_nothing_again(&fake_service, crash)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_configuration_for_grpc_replays_a_call() {
    let fake_service = FakeService::start().await;
    let envoy = Envoy::shipped(shipped(
        "envoy/grpc.yaml",
        &[("payments", &[fake_service.addr()])],
    ))
    .start()
    .await;

    let (_, request) = grpc::new_call("/payments.v1.Payments/Pay");
    let first = grpc::call(&envoy, &request).await;
    assert_eq!(
        (first.grpc_status(), first.messages().len()),
        (Some(0), 1),
        "{first:?}"
    );
    grpc::assert_replayed(&envoy, &fake_service, &request, &first).await;
}

/// A Redis that speaks TLS, with the user that the documents name.
async fn tls_redis(tls: &Tls) -> Redis {
    let redis = Redis::start_with(&tls.arguments()).await;
    let text = std::fs::read_to_string(repository().join("envoy/redis-tls.yaml")).unwrap();
    assert!(
        text.contains(GRANTED),
        "the user of this test is not the one that the file names"
    );
    let user = format!(
        "ACL SETUSER idempotency on >s3cret resetkeys ~idem:* resetchannels -@all {GRANTED}"
    );
    assert_eq!(redis.command(&user).await.lines().next(), Some("+OK"));

    // Restrict the default user, so that the documented one is required.
    assert_eq!(
        redis
            .command("ACL SETUSER default -@all +ping +acl +auth +quit +keys allkeys")
            .await
            .lines()
            .next(),
        Some("+OK")
    );
    redis
}

/// Starts `envoy/redis-tls.yaml` for the Redis that serves `redis`, trusting only the certificate
/// of `trusted`.
async fn tls_envoy(
    redis: &Tls,
    fake_service: &FakeService,
    trusted: &Tls,
    password: &str,
) -> Envoy {
    let clusters: [(&str, &[SocketAddr]); 2] = [
        ("payments", &[fake_service.addr()]),
        ("redis", &[redis.addr()]),
    ];
    let mut bootstrap = shipped("envoy/redis-tls.yaml", &clusters);
    unhurried_link(&mut bootstrap);
    replace_text(
        &mut bootstrap,
        "/etc/ssl/certs/ca-certificates.crt",
        &trusted.certificate(),
    );
    Envoy::shipped(bootstrap)
        .env("REDIS_PASSWORD", password)
        .start()
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_refused_if_the_redis_certificate_or_password_is_wrong() {
    let fake_service = FakeService::start().await;
    let [ours, foreign, other_name] =
        [REDIS_NAME, REDIS_NAME, "DNS:other.example.com"].map(Tls::new);
    let (redis, _other) = (tls_redis(&ours).await, tls_redis(&other_name).await);

    // Each row has the server's certificate, the one that Envoy trusts, and Envoy's password.
    for (what, server, trusted, password) in [
        ("another issuer", &ours, &foreign, "s3cret"),
        ("another name", &other_name, &other_name, "s3cret"),
        ("another password", &ours, &ours, "wrong"),
    ] {
        let envoy = tls_envoy(server, &fake_service, trusted, password).await;
        let answer = refuses(envoy.addr(), &fake_service).await;
        assert_eq!(answer.kind(), refusal(503, "store-unavailable"), "{what}");
    }

    assert!(!redis.command("KEYS *").await.contains("idem:"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_that_starts_while_its_redis_cluster_is_down_serves_other_routes_and_recovers() {
    // The cluster has one node, which is down when Envoy starts.
    let (fake_service, bus) = (FakeService::start().await, Port::new());
    let bus = bus.number().to_string();
    let arguments = [
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        &bus,
        "--cluster-announce-ip",
        "127.0.0.1",
    ];
    let mut node = Redis::start_with(&arguments).await;
    node.kill();
    let clusters: [(&str, &[SocketAddr]); 2] = [
        ("payments", &[fake_service.addr()]),
        ("redis", &[node.addr()]),
    ];
    let envoy = Envoy::shipped(shipped("envoy/redis-cluster.yaml", &clusters))
        .start()
        .await;

    // No rule covers a GET.
    assert_eq!(
        ask(&envoy, Protocol::Http1, &Request::get("/"))
            .await
            .status,
        200
    );
    assert_eq!(
        refuses(envoy.addr(), &fake_service).await.kind(),
        refusal(503, "store-unavailable")
    );

    // The node comes back, and takes all slots.
    node.restart().await;
    assert!(
        node.command("CLUSTER ADDSLOTSRANGE 0 16383")
            .await
            .starts_with("+OK")
    );
    let (key, request) = new_payment("/pay");
    eventually("the replay", async || {
        ask(&envoy, Protocol::Http1, &request).await.is_replay()
    })
    .await;
    assert_eq!(fake_service.executions_of(&key), 1);
}

fn module() -> Vec<u8> {
    std::fs::read(Wasm::Dist.path()).unwrap()
}

/// `envoy/remote-code.yaml` with this digest, fetching from `artifacts`.
fn remote_code(artifacts: SocketAddr, fake_service: &FakeService, digest: &str) -> Value {
    let clusters: [(&str, &[SocketAddr]); 2] = [
        ("payments", &[fake_service.addr()]),
        ("artifacts", &[artifacts]),
    ];
    let mut bootstrap = shipped("envoy/remote-code.yaml", &clusters);
    // The file has zeros in place of the digest.
    replace_text(&mut bootstrap, &"0".repeat(64), digest);
    // The file's five retries become one quick retry, so that a failing fetch ends soon.
    let filter =
        "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config/http_filters/0";
    let remote = format!("{filter}/typed_config/config/vm_config/code/remote/retry_policy");
    let retries = bootstrap.pointer_mut(&remote).unwrap();
    assert_eq!(retries["num_retries"], 5);
    *retries = json!({"num_retries": 1, "retry_back_off": {"base_interval": "0.01s", "max_interval": "0.02s"}});
    bootstrap
}

const ECDS_STATS: &str = "extension_config_discovery.http_filter.idempotency";

/// The filter refuses an update with an invalid `on_failure`, and goes on protecting payments.
async fn assert_invalid_update_changes_nothing(
    envoy: &Envoy,
    fake_service: &FakeService,
    push: &impl Fn(&Value),
) {
    let mut refused = documents_of("envoy/ecds/idempotency.yaml").remove(0);
    replace_text(
        &mut refused,
        "\"on_failure\": \"retain\"",
        "\"on_failure\": \"maybe\"",
    );
    push(&refused);
    eventually("the refusal", async || {
        envoy.stat(&format!("{ECDS_STATS}.update_rejected")).await
            + envoy.stat(&format!("{ECDS_STATS}.config_fail")).await
            > 0
    })
    .await;
    assert!(
        envoy.log_text().contains("maybe"),
        "the log names the mistake"
    );
    assert_runs_once(envoy, fake_service, "/pay").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_from_ecds_runs_a_key_once_and_keeps_it_over_an_update() {
    let fake_service = FakeService::start().await;
    let folder = tempfile::tempdir().unwrap();
    let [file, draft] = ["idempotency.yaml", "draft"].map(|name| folder.path().join(name));
    // Envoy notices a new version only when it is moved into place.
    let push = |resources: &Value| {
        std::fs::write(&draft, resources.to_string()).unwrap();
        std::fs::rename(&draft, &file).unwrap();
    };
    std::fs::copy(repository().join("envoy/ecds/idempotency.yaml"), &file).unwrap();
    let mut bootstrap = shipped("envoy/ecds.yaml", &[("payments", &[fake_service.addr()])]);
    replace_text(
        &mut bootstrap,
        "envoy/ecds",
        folder.path().to_str().unwrap(),
    );
    let envoy = Envoy::shipped(bootstrap).start().await;

    let key = unique_key();
    let request = Request::post("/pay").key(&key).body("amount=1");
    let first = ask(&envoy, Protocol::Http1, &request).await;
    assert_eq!(
        (first.status, first.header("idempotent-replayed")),
        (200, None),
        "{first:?}"
    );
    let reloads_before = envoy.stat(&format!("{ECDS_STATS}.config_reload")).await;

    assert_invalid_update_changes_nothing(&envoy, &fake_service, &push).await;

    // A valid configuration applies immediately and keeps the records.
    let mut changed = documents_of("envoy/ecds/idempotency.yaml").remove(0);
    replace_text(
        &mut changed,
        "\"record_ttl\": \"24h\"",
        "\"record_ttl\": \"24h\", \"replay_header\": \"x-again\"",
    );
    push(&changed);
    let replay = poll_until(PATIENCE, "the new configuration", async || {
        let answer = ask(&envoy, Protocol::Http1, &request).await;
        answer.header("x-again").is_some().then_some(answer)
    })
    .await;
    assert!(envoy.stat(&format!("{ECDS_STATS}.config_reload")).await > reloads_before);
    assert_eq!((replay.status, &replay.body), (200, &first.body));
    assert_eq!(fake_service.executions_of(&key), 1);
}

/// The ECDS file has no configuration for the filter. Envoy then refuses requests, instead of
/// passing them unprotected.
#[tokio::test(flavor = "multi_thread")]
async fn a_filter_that_ecds_does_not_have_lets_nothing_pass() {
    let fake_service = FakeService::start().await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(
        folder.path().join("idempotency.yaml"),
        json!({"resources": []}).to_string(),
    )
    .unwrap();
    let mut bootstrap = shipped("envoy/ecds.yaml", &[("payments", &[fake_service.addr()])]);
    replace_text(
        &mut bootstrap,
        "envoy/ecds",
        folder.path().to_str().unwrap(),
    );
    let filter =
        "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config/http_filters/0";
    let source = &mut bootstrap.pointer_mut(filter).unwrap()["config_discovery"];
    assert!(source["default_config"].is_null());
    source["config_source"]["initial_fetch_timeout"] = json!("0.5s");

    let envoy = Envoy::shipped(bootstrap).start().await;
    refuses(envoy.addr(), &fake_service).await;
    assert_eq!(fake_service.requests().len(), 0);
}

/// The module needs each function that it imports, and each callback that it exports.
fn imports_and_callbacks() -> BTreeSet<String> {
    let mut needed = BTreeSet::new();
    for section in wasmparser::Parser::new(0)
        .parse_all(&module())
        .map(Result::unwrap)
    {
        if let wasmparser::Payload::ImportSection(imports) = section {
            needed.extend(
                imports
                    .into_imports()
                    .map(|import| import.unwrap().name.to_owned()),
            );
        } else if let wasmparser::Payload::ExportSection(exports) = section {
            let names = exports
                .into_iter()
                .map(|export| export.unwrap().name.to_owned());
            needed.extend(names.filter(|name| name.starts_with("proxy_on_")));
        }
    }
    needed
}

/// `HOST=native` skips these tests. With the native module:
///
/// - Redis Cluster, Sentinel and TLS are set by `url`, `urls` and `sentinel`, not by clusters.
/// - `allow_on_headers_stop_iteration`, remote code and capabilities are not needed.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn redis_over_tls_with_a_password_runs_a_key_once() {
        let (ours, fake_service) = (Tls::new(REDIS_NAME), FakeService::start().await);
        let redis = tls_redis(&ours).await;
        let envoy = tls_envoy(&ours, &fake_service, &ours, "s3cret").await;
        assert_runs_once(&envoy, &fake_service, "/pay").await;
        assert!(
            envoy.stat("cluster.redis.ssl.handshake").await > 0,
            "no TLS"
        );
        assert!(redis.command("KEYS *").await.contains("idem:"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_wrong_password_or_a_missing_right_is_the_first_cause_in_the_log() {
        let (tls, fake_service) = (Tls::new(REDIS_NAME), FakeService::start().await);
        let redis = tls_redis(&tls).await;
        // First the user loses a right. Then the password is wrong, and the default user is closed
        // too.
        for (change, password) in [
            ("ACL SETUSER idempotency -set", "s3cret"),
            ("ACL SETUSER default resetpass >other", "wrong"),
        ] {
            assert_eq!(redis.command(change).await.lines().next(), Some("+OK"));

            let envoy = tls_envoy(&tls, &fake_service, &tls, password).await;
            refuses(envoy.addr(), &fake_service).await;

            envoy.wait_log("operations failed: ", PATIENCE).await;
            let log = envoy.log_text();
            let (_, causes) = log.split_once("operations failed: ").unwrap();
            assert!(
                causes.starts_with("not_allowed") && !causes.contains("other_error"),
                "{change}: {log}"
            );
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_module_fetched_over_http_runs_a_key_once() {
        let (artifacts, fake_service) = (FakeService::start().await, FakeService::start().await);
        artifacts.respond("/envoy-idempotency/", Reply::ok(module()));
        let bootstrap = remote_code(
            artifacts.addr(),
            &fake_service,
            &hex(&Sha256::digest(module())),
        );
        let envoy = Envoy::shipped(bootstrap).start().await;
        assert_eq!(artifacts.requests().len(), 1);
        assert_runs_once(&envoy, &fake_service, "/pay").await;
    }

    /// With a wrong digest, a missing file or an unreachable server, even uncovered requests are
    /// refused.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_module_that_is_not_fetched_lets_nothing_pass() {
        let (artifacts, fake_service) = (FakeService::start().await, FakeService::start().await);
        artifacts.respond("/", Reply::status(404));
        let wrong = FakeService::start().await;
        wrong.respond("/", Reply::ok(module()));
        let digest = hex(&Sha256::digest(module()));
        let nobody = Port::new();

        for (what, addr, digest) in [
            (
                "another digest",
                wrong.addr(),
                hex(&Sha256::digest(b"another")),
            ),
            ("not found", artifacts.addr(), digest.clone()),
            ("nobody listens", nobody.addr(), digest),
        ] {
            let envoy = Envoy::shipped(remote_code(addr, &fake_service, &digest))
                .start()
                .await;
            refuses(envoy.addr(), &fake_service).await;
            let uncovered = ask(&envoy, Protocol::Http1, &Request::get("/")).await;
            assert!(uncovered.status >= 500, "{what}: {uncovered:?}");
        }

        assert!(!wrong.requests().is_empty() && !artifacts.requests().is_empty());
        assert_eq!(fake_service.requests().len(), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_least_privileges_are_what_the_module_needs() {
        const CAPABILITIES: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config/http_filters/0/typed_config/config/\
                                vm_config/capability_restriction_config/allowed_capabilities";
        let fake_service = FakeService::start().await;
        let mut bootstrap = shipped(
            "envoy/least-privilege.yaml",
            &[("payments", &[fake_service.addr()])],
        );
        let allowed = bootstrap
            .pointer_mut(CAPABILITIES)
            .unwrap()
            .as_object_mut()
            .unwrap();

        let mut needed = imports_and_callbacks();
        // Envoy always lets a module allocate.
        assert!(needed.remove("proxy_on_memory_allocate"));
        assert_eq!(allowed.keys().cloned().collect::<BTreeSet<_>>(), needed);

        // The list is enforced: the module fails to load if an entry is missing.
        assert!(allowed.remove("proxy_register_shared_queue").is_some());
        let log = Envoy::shipped(bootstrap).try_start().await.err().unwrap();
        assert!(
            log.contains("restricted proxy-wasm capability: proxy_register_shared_queue"),
            "{log}"
        );
    }
}
