//! Changes to the bootstrap or the store, and what they do to a retry on a real Envoy.
//!
//! The changes of the rules themselves are in crates/setup/check/tests/check/against/advice.rs.
//!
//! `--against` warns of changes that harm the retry of an earlier request. Each test pays through
//! an old Envoy, and retries through a new one on the same Redis: two executions show the harm.
//! `SHOP` has the filters CORS (0), `jwt_authn` (1), which puts the claim `sub` into `x-user`, and
//! the router.

use serde_json::{Value, json};
use testkit::cli::{Ended, run_in};
use testkit::files::read;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::shipped::manager;
use testkit::{
    Envoy, FakeService, PATIENCE, Redis, Request, Response, Tls, Wasm, exit, move_cluster,
    poll_until,
};

use super::SHOP;
use super::protected::{first_host, send};
use super::running::ALICE;

const RULES: &str = "rules:
- name: payments
  match: { path: { prefix: /payments } }
  scope: shared
";

/// An operator's files, and what outlives each Envoy.
struct Deployment {
    rules: String,
    source: Value,
    /// The first line of Envoy's file.
    comment: &'static str,
    /// The flags that lead to Redis.
    link: String,
    folder: Scratch,
    service: FakeService,
    redis: Redis,
}

impl Deployment {
    async fn new(rules: &str) -> Self {
        Self::on(Redis::start().await, rules).await
    }

    async fn on(redis: Redis, rules: &str) -> Self {
        let service = FakeService::start().await;
        let mut source = parse_yaml(SHOP);
        move_cluster(&mut source, "shop", service.addr());

        Self {
            rules: rules.to_owned(),
            source,
            comment: "",
            link: format!("--redis {}", redis.addr()),
            folder: Scratch::new(),
            service,
            redis,
        }
    }

    /// Runs `--into` on the current rules and bootstrap. It replaces `protected.yaml`, unless the
    /// comparison with that file finds an error.
    fn generate(&self, flags: &str) -> Ended {
        self.folder.put("rules.yaml", &self.rules);
        self.folder
            .put("envoy.yaml", &format!("{}{:#}", self.comment, self.source));

        let module = Wasm::Dist.path();
        let line = "envoy-snippet rules.yaml --into envoy.yaml --against protected.yaml --output protected.yaml";
        let mut arguments: Vec<&str> = [line, &self.link, flags]
            .into_iter()
            .flat_map(str::split_whitespace)
            .collect();
        arguments.extend(["--module", module.to_str().unwrap()]);

        run_in(self.folder.path(), &arguments)
    }

    /// Generates the file with `flags`, expects `says` in the output, and starts an Envoy on the
    /// file. Either may be empty.
    async fn deploy(&self, flags: &str, says: &str) -> Envoy {
        self.generate(flags).expect(0, says);

        start(self.protected()).await
    }

    fn protected(&self) -> Value {
        let text = std::fs::read_to_string(self.folder.path().join("protected.yaml")).unwrap();
        parse_yaml(&text)
    }

    /// Repeats a request until it is replayed, and returns how often it has run so far.
    async fn executions_after(&self, envoy: &Envoy, request: &Request) -> usize {
        poll_until(PATIENCE, "a replay", async || {
            Some(send(envoy, request).await).filter(Response::is_replay)
        })
        .await;

        self.service
            .executions_of(request.value("idempotency-key").unwrap())
    }

    /// Gives the Redis user `shop` these permissions, and returns the flags of its login.
    async fn grant(&self, permissions: &str) -> String {
        let line = format!("ACL SETUSER shop on >secret ~idem:* {permissions}");
        self.redis.ask(&line.split(' ').collect::<Vec<_>>()).await;

        format!(
            "--user shop --password-file {}",
            self.folder.put("password", "secret")
        )
    }
}

async fn start(bootstrap: Value) -> Envoy {
    Envoy::shipped(bootstrap).native(false).start().await
}

/// Alice's request, with its key in the header and in the body.
fn post(path: &str, key: &str) -> Request {
    Request::post(path)
        .authority("shop.test")
        .header("authorization", ALICE)
        .key(key)
        .json(&json!({ "id": key }))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_that_rewrites_the_url_of_stripe_is_refused_since_events_run_again() {
    let recipe = read("crates/envoy/templates/recipes/stripe.yaml");
    let mut deployment = Deployment::new(&format!("rules:\n{recipe}")).await;

    // The recipe's scope has the webhook's URL. Each of these settings rewrites the URL of its
    // event.
    let event = |key| post("/webhooks/stripe", key);
    let plain = event("plain");
    let rewritten = [
        (
            "strip_any_host_port",
            event("port").authority("shop.test:8443"),
        ),
        (
            "strip_trailing_host_dot",
            event("dot").authority("shop.test."),
        ),
        ("merge_slashes", post("/webhooks/stripe//a", "slashes")),
        ("normalize_path", post("/webhooks/stripe/./a", "segment")),
    ];

    let old = deployment.deploy("", "").await;
    assert_eq!(deployment.executions_after(&old, &plain).await, 1);
    for (setting, event) in &rewritten {
        assert_eq!(
            deployment.executions_after(&old, event).await,
            1,
            "{setting}"
        );

        manager(&mut deployment.source, 0)[setting] = json!(true);
        deployment
            .generate("")
            .expect(exit::FINDINGS, &format!("the change of {setting} gives"));
    }

    // With the error overruled, only the event whose URL stays the same is still recognized.
    let new = deployment.deploy("--allow changed-scope", "").await;
    assert_eq!(deployment.executions_after(&new, &plain).await, 1);
    for (setting, event) in &rewritten {
        assert_eq!(
            deployment.executions_after(&new, event).await,
            2,
            "{setting}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_claim_for_the_scope_is_an_error_that_no_comment_covers() {
    let mut deployment = Deployment::new(&edit(RULES, "shared", "[{ header: x-tenant }]")).await;

    // A filter behind `jwt_authn` copies `x-user` into the scope's header.
    let header = json!({ "key": "x-tenant", "value": "%REQ(x-user)%" });
    let append = json!({ "header": header, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD" });
    let copy = json!({ "name": "copy", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation",
        "mutations": { "request_mutations": [{ "append": append }] },
    } });
    let filters = manager(&mut deployment.source, 0)["http_filters"].as_array_mut();
    filters.unwrap().insert(2, copy);
    let payment = post("/payments", "first");

    let old = deployment.deploy("", "").await;
    assert_eq!(deployment.executions_after(&old, &payment).await, 1);

    // `x-user` now gets another claim. A comment in the file can't accept that, but the flag can.
    let verifier = &mut manager(&mut deployment.source, 0)["http_filters"][1]["typed_config"];
    verifier["providers"]["login"]["claim_to_headers"][0]["claim_name"] = json!("jti");
    deployment.comment = "# validate --allow changed-scope\n";
    deployment.generate("").expect(
        exit::FINDINGS,
        "takes x-tenant from the claim jti in place of the claim sub",
    );

    let new = deployment.deploy("--allow changed-scope", "").await;
    assert_eq!(deployment.executions_after(&new, &payment).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_named_by_a_route_needs_the_same_settings_to_replay_old_payments() {
    // `same` has the namespace and the scope of `payments`, and so the same records. `other`
    // doesn't.
    let named = "- { name: same, match: { path: { exact: /a } }, scope: shared }
- { name: other, match: { path: { exact: /b } }, scope: shared, namespace: other }
";
    let mut deployment = Deployment::new(&format!("{RULES}{named}")).await;
    let payment = |rule: &str| post(&format!("/payments/{rule}"), rule);

    // Each payment is made under `payments`, and its path then gets a route that names a rule.
    let old = deployment.deploy("", "").await;
    for rule in ["same", "other"] {
        assert_eq!(deployment.executions_after(&old, &payment(rule)).await, 1);

        let route = json!({
            "match": { "prefix": payment(rule).path },
            "route": { "cluster": "shop" },
            "metadata": { "filter_metadata": { "idempotency": { "rule": rule } } },
        });
        let routes = first_host(&mut deployment.source, 0)["routes"].as_array_mut();
        routes.unwrap().insert(0, route);
    }

    let refused = deployment
        .generate("")
        .expect(exit::FINDINGS, "a route names the rule other");
    assert!(!refused.err.contains("names the rule same"), "{refused:#?}");

    let new = deployment.deploy("--allow changed-route", "").await;
    assert_eq!(deployment.executions_after(&new, &payment("same")).await, 1);
    assert_eq!(
        deployment.executions_after(&new, &payment("other")).await,
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_filter_stays_on_its_routes_and_in_its_listener() {
    let deployment = Deployment::new(RULES).await;
    let payment = post("/payments", "first");
    let kept = deployment.deploy("", "").await;

    // This file disables the filter on each route, so it runs the payment a second time.
    let mut disabled = deployment.protected();
    let setting = json!({ "@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "disabled": true });
    for route in first_host(&mut disabled, 0)["routes"]
        .as_array_mut()
        .unwrap()
    {
        route["typed_per_filter_config"]["idempotency"] = setting.clone();
    }

    assert_eq!(deployment.executions_after(&kept, &payment).await, 1);
    assert_validate_advises(
        &deployment,
        &disabled,
        "remove the filter from typed_per_filter_config",
    );
    send(&start(disabled).await, &payment).await;
    assert_eq!(deployment.service.executions_of("first"), 2);

    // The user's own file has no filter at all, and runs the payment a third time.
    assert_eq!(deployment.executions_after(&kept, &payment).await, 2);
    assert_validate_advises(&deployment, &deployment.source, "keep the filter there");
    send(&start(deployment.source.clone()).await, &payment).await;
    assert_eq!(deployment.service.executions_of("first"), 3);
}

/// Compares `file` with the running `protected.yaml`, and expects a finding with this advice.
fn assert_validate_advises(deployment: &Deployment, file: &Value, advice: &str) {
    deployment.folder.put("new.json", &file.to_string());
    let line = [
        "validate",
        "--strict",
        "new.json",
        "--against=protected.yaml",
    ];

    run_in(deployment.folder.path(), &line).expect(exit::FINDINGS, advice);
}

async fn browsers_may_send_the_key(envoy: &Envoy) -> bool {
    let preflight = Request::new("OPTIONS", "/payments")
        .header("origin", "https://shop.test")
        .header("access-control-request-method", "POST");
    let response = send(envoy, &preflight).await;

    let allowed = response.header("access-control-allow-headers").unwrap();
    allowed.contains("idempotency-key")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_can_retry_once_the_users_bootstrap_allows_the_old_header() {
    let mut deployment = Deployment::new(RULES).await;
    let payment = post("/payments", "first").header("origin", "https://shop.test");

    let old = deployment.deploy("", "").await;
    assert!(browsers_may_send_the_key(&old).await);
    assert_eq!(deployment.executions_after(&old, &payment).await, 1);

    // The key moves into the body, so `--into` no longer adds its header to CORS.
    deployment.rules += "  key: { from: [{ body: /id }] }\n";
    let advice = "add idempotency-key to allow_headers in your own file";
    let allow = "--allow changed-key --allow changed-coverage";
    let new = deployment.deploy(allow, advice).await;
    assert!(!browsers_may_send_the_key(&new).await);

    let policies = &mut first_host(&mut deployment.source, 0)["typed_per_filter_config"];
    policies["envoy.filters.http.cors"]["allow_headers"] = json!("authorization,idempotency-key");
    let advised = deployment.deploy("", "").await;
    assert!(browsers_may_send_the_key(&advised).await);
    assert_eq!(deployment.executions_after(&advised, &payment).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_link_keeps_its_login_and_tls_and_may_get_another_address_of_its_server() {
    let certificate = Tls::new("IP:127.0.0.1");
    let mut deployment =
        Deployment::on(Redis::start_with(&certificate.arguments()).await, RULES).await;
    let login = deployment.grant("+@all").await;

    // Redis now takes no client without that login.
    deployment
        .redis
        .ask(&["ACL", "SETUSER", "default", "off"])
        .await;
    let payment = post("/payments", "first");

    let old = deployment.deploy(&login, "").await;
    assert_eq!(deployment.executions_after(&old, &payment).await, 1);

    // The same Redis has a second port, with TLS.
    deployment.link = format!("--redis {}", certificate.addr());
    let tls = format!("--tls --ca {}", certificate.certificate());
    let both = format!("{login} {tls}");
    deployment
        .generate(&both)
        .expect(0, "unless both lead to the same data");

    // Without either TLS or the login, the comparison warns, and the store is indeed unreachable.
    for flags in [&login, &tls] {
        let forgetful = deployment
            .deploy(flags, "needs its options for Redis")
            .await;
        assert_eq!(send(&forgetful, &payment).await.status, 503, "{flags}");
    }

    let advised = deployment.deploy(&both, "").await;
    assert_eq!(deployment.executions_after(&advised, &payment).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_record_format_can_change_to_compact_and_back_if_the_redis_acl_permits() {
    let rules = |format: &str| {
        format!("store: {{ redis: {{ cluster: redis-link, format: {format} }} }}\n{RULES}")
    };
    let mut deployment = Deployment::new(&rules("hash")).await;
    let for_hashes = "+eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire +info";
    let login = deployment.grant(for_hashes).await;
    let payments = [post("/payments", "first"), post("/payments", "second")];

    let on_hash = deployment.deploy(&login, "").await;
    assert_eq!(deployment.executions_after(&on_hash, &payments[0]).await, 1);

    deployment.grant("+set +getrange +setrange +strlen").await;
    deployment.rules = rules("compact");
    let on_compact = deployment
        .deploy(&login, "the permissions for compact records")
        .await;

    // The first payment has a hash, and the second gets a compact record. Both Envoys replay both.
    for envoy in [&on_compact, &on_hash] {
        for payment in &payments {
            assert_eq!(deployment.executions_after(envoy, payment).await, 1);
        }
    }
    for kind in ["hash", "string"] {
        let keys = deployment
            .redis
            .command(&format!("SCAN 0 TYPE {kind}"))
            .await;
        assert!(keys.contains("idem:"), "{kind}: {keys}");
    }
}
