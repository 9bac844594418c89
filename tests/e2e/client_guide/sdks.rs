//! Runs the guide's code for the real `stripe` and `openai` packages against each kind of refusal.
//!
//! The SDKs retry twice by themselves, so a refusal that asks for a retry is sent three times.
//! A case's path begins with the name of its rule in [`api`].

use std::time::Duration;

use idempotency::config::{self, REFUSAL_KINDS};
use idempotency::headers::HeaderBlock;
use idempotency::response::refusal::Problem;
use idempotency::response::refusal_reply::RefusalContext;
use serde_json::{Value, json};
use testkit::*;
use tokio::process::Command;

const SDKS: [&str; 2] = ["stripe", "openai"];

/// How many requests of a case reach Envoy, and how many reach the service.
#[derive(Debug, PartialEq)]
struct Requests {
    envoy: usize,
    service: usize,
}

/// A call, and what must come of it.
struct Case {
    /// Begins with the name of a rule.
    path: String,
    key: &'static str,
    /// The body of each call. All have the same key, and the last one's outcome counts.
    texts: Vec<String>,
    /// The exception of each SDK, its code and a part of its message; `None` for a success.
    error: Option<([&'static str; 2], &'static str, &'static str)>,
    requests: Requests,
}

impl Case {
    fn new(path: &str, requests: Requests) -> Self {
        Self {
            path: path.to_owned(),
            key: "key",
            texts: vec!["a".to_owned()],
            error: None,
            requests,
        }
    }

    fn sends(self, texts: &[&str]) -> Self {
        Self {
            texts: texts.iter().map(ToString::to_string).collect(),
            ..self
        }
    }

    fn raises(
        self,
        exceptions: [&'static str; 2],
        code: &'static str,
        words: &'static str,
    ) -> Self {
        Self {
            error: Some((exceptions, code, words)),
            ..self
        }
    }

    /// Whether the outcome is the expected one for `SDKS[sdk]`.
    fn has(&self, sdk: usize, outcome: &Value) -> bool {
        let Some((exceptions, code, words)) = self.error else {
            return outcome["id"] == "done";
        };
        outcome["exception"] == exceptions[sdk]
            && outcome["code"] == code
            && outcome["message"].as_str().unwrap().contains(words)
            && outcome["unsettled"]
                == ["in-flight", "failed", "abandoned", "response-not-kept"].contains(&code)
    }
}

// The exception that each of `SDKS` raises for a kind of refusal.
const BAD_KEY: [&str; 2] = ["IdempotencyError", "BadRequestError"];
const BAD_REQUEST: [&str; 2] = ["InvalidRequestError", "BadRequestError"];
const CONFLICT: [&str; 2] = ["APIError", "ConflictError"];
const SERVER: [&str; 2] = ["APIError", "InternalServerError"];
const OTHER: [&str; 2] = ["APIError", "APIStatusError"];

/// Scripts the service, and returns the calls that the filter in front of it decides.
#[rustfmt::skip]
fn provoked(fake_service: &FakeService) -> Vec<Case> {
    let done = || Reply::ok(r#"{"id": "done"}"#).header("content-type", "application/json");
    fake_service.respond("/", done());
    fake_service.respond("/plain/broken/", Reply::status(500));

    // The first execution outlasts the rule's `execute_timeout`.
    for path in ["/retain/", "/release/"] {
        fake_service.on(
            path,
            Behaviour::Sequence(vec![done().after(Duration::from_secs(600)), done()]),
        );
    }
    let busy = Reply::status(409).header("stripe-should-retry", "true");
    fake_service.on("/busy/", Behaviour::Sequence(vec![busy, done()]));

    let mismatch = "was used for a different request";
    vec![
        Case::new("/plain/replay", Requests { envoy: 2, service: 1 }).sends(&["a", "a"]),
        Case::new("/other-header", Requests { envoy: 1, service: 0 })
            .raises(BAD_KEY, "missing-key", "Send the header x-key"),
        Case { key: "a b", ..Case::new("/plain/key", Requests { envoy: 1, service: 0 }) }
            .raises(BAD_KEY, "invalid-key", "a space"),
        Case::new("/tenant", Requests { envoy: 1, service: 0 })
            .raises(BAD_REQUEST, "invalid-scope", "could not be determined"),
        Case::new("/small", Requests { envoy: 1, service: 0 })
            .raises(OTHER, "payload-too-large", "At most 8 bytes"),
        Case::new("/plain/mismatch", Requests { envoy: 2, service: 1 }).sends(&["a", "b"])
            .raises(["APIError", "UnprocessableEntityError"], "mismatch", mismatch),
        Case::new("/like-stripe", Requests { envoy: 2, service: 1 }).sends(&["a", "b"])
            .raises(BAD_KEY, "mismatch", mismatch),
        Case::new("/own-format", Requests { envoy: 2, service: 1 }).sends(&["a", "b"])
            .raises(CONFLICT, "reused", mismatch),
        // The SDK retries the 500, and that retry is refused.
        Case::new("/plain/broken", Requests { envoy: 2, service: 1 })
            .raises(OTHER, "failed", "It may have taken effect"),
        Case::new("/forgetful", Requests { envoy: 2, service: 1 }).sends(&["a", "a"])
            .raises(CONFLICT, "response-not-kept", "answered 200"),
        // After the timeout, one rule keeps the key and the other releases it.
        Case::new("/retain", Requests { envoy: 1, service: 1 })
            .raises(SERVER, "failed", "did not answer in time"),
        Case::new("/release", Requests { envoy: 2, service: 2 }),
        // The service says that it has not processed the first request.
        Case::new("/busy", Requests { envoy: 2, service: 2 }),
        Case::new("/no-such-rule", Requests { envoy: 1, service: 0 })
            .raises(SERVER, "misconfigured", "misconfigured for this route"),
    ]
}

/// The refusals that these SDKs can't provoke, or that need a store in trouble. The service sends
/// the filter's own bytes, under no rule.
fn relayed(fake_service: &FakeService) -> Vec<Case> {
    let config = config::load(default_plugin().to_string().as_bytes()).unwrap();

    // Each row has a refusal, the SDKs' exceptions, and how often they send the request.
    #[rustfmt::skip]
    let refusals = [
        (Problem::InvalidRequest { why: "The host is ambiguous".to_owned() }, BAD_REQUEST, 1),
        (Problem::GrpcNotProtected, OTHER, 1),
        (Problem::UpgradeNotProtected, BAD_REQUEST, 1),
        (Problem::Abandoned, OTHER, 1),
        (Problem::BodyTimeout, OTHER, 3),
        (Problem::StoreUnavailable, SERVER, 3),
        (Problem::StoreFull, SERVER, 3),
        (Problem::OverShare, ["RateLimitError"; 2], 3),
        (Problem::ExecutionUnavailable, SERVER, 3),
    ];
    let cases = refusals.into_iter().map(|(problem, exceptions, attempts)| {
        let refusal = RefusalContext::default().reply(&problem, &config, None);
        let mut reply = Reply::status(refusal.status).chunk(refusal.content);
        for (name, value) in HeaderBlock::parse(refusal.headers).unwrap().iter() {
            reply = reply.header(str::from_utf8(name).unwrap(), value);
        }
        let path = format!("/relayed/{}", problem.kind());
        fake_service.respond(&path, reply);
        Case::new(
            &path,
            Requests {
                envoy: attempts,
                service: attempts,
            },
        )
        .raises(exceptions, problem.kind(), problem.title())
    });
    cases.collect()
}

fn assert_each_kind_has_a_case(cases: &[Case]) {
    for &(kind, _, _) in REFUSAL_KINDS {
        let has_case = cases
            .iter()
            .any(|case| case.error.is_some_and(|(_, code, _)| code == kind));
        assert!(has_case, "no case raises the kind {kind}");
    }
}

/// Starts the filter with the rules that the cases' paths name.
async fn api(fake_service: &FakeService) -> Envoy {
    let detached = |on_unknown| json!({"execution": "detached", "execute_timeout": "3s", "on_unknown": on_unknown});
    let own_format =
        json!({"mismatch": {"body": {"error": {"code": "reused", "message": "${title}"}}}});
    #[rustfmt::skip]
    let rules = [
        ("plain", json!({})),
        ("other-header", json!({"header": "x-key"})),
        ("tenant", json!({"scope": [{"header": "x-tenant"}]})),
        ("small", json!({"max_request_body_bytes": 8})),
        ("like-stripe", json!({"statuses": {"mismatch": 400}})),
        ("own-format", json!({"statuses": {"mismatch": 409}, "refusals": own_format})),
        ("forgetful", json!({"max_response_body_bytes": 1})),
        ("retain", detached("retain")),
        ("release", detached("release")),
        ("busy", json!({"not_processed": {"header": "stripe-should-retry", "value": "true"}})),
    ];

    let rules = rules.map(|(name, mut settings)| {
        settings
            .as_object_mut()
            .unwrap()
            .entry("scope")
            .or_insert(json!([{"authorization": true}]));
        rule_for(name, settings)
    });
    let plugin = json!({"store": {"shared_data": {}}, "execute_cluster": "idempotency-execute", "rules": rules});

    let route = |prefix| json!({"match": {"prefix": prefix}, "route": {"cluster": "origin", "timeout": "120s"}});
    let mut misconfigured = route("/no-such-rule");
    misconfigured["metadata"] = json!({"filter_metadata": {"idempotency": {"rule": "unknown"}}});
    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .service_addr(fake_service.addr());
    with_execution(
        builder.routes(vec![misconfigured, route("/")]),
        &[route("/")],
    )
    .start()
    .await
}

/// Makes the calls with the guide's code for this SDK, and returns their outcomes.
async fn call(sdk: &str, envoy: &Envoy, cases: &[Case]) -> Vec<Value> {
    let packages = provided::installed(sdk).await;
    let folder = tempfile::tempdir().unwrap();
    let example = super::example(&format!("with_{sdk}.py"));
    let driver = include_str!("sdk_driver.py").to_owned();
    for (name, text) in [
        ("intent.py", super::example("intent.py")),
        ("example.py", example),
        ("driver.py", driver),
    ] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }

    let calls = cases.iter().map(|Case { path, key, texts, .. }| {
        json!({"api": format!("http://{}{path}/{sdk}", envoy.addr()), "key": format!("{key}{path}"), "texts": texts})
    });
    let mut python = Command::new("python3");
    python
        .arg(folder.path().join("driver.py"))
        .arg(sdk)
        .arg(calls.collect::<Value>().to_string());
    python.env("PYTHONPATH", packages).env("no_proxy", "*");
    // Stripe's SDK writes a file into `XDG_CONFIG_HOME`.
    let output = python
        .env("XDG_CONFIG_HOME", folder.path())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();

    assert!(
        output.status.success(),
        "{sdk}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn sdks_report_each_refusal_and_retry_only_retryable_ones() {
    let fake_service = FakeService::start().await;
    let mut cases = provoked(&fake_service);
    cases.extend(relayed(&fake_service));
    // Two calls at once. One runs, and the other is refused three times and gives up: four
    // requests.
    let twin = || {
        Case::new(
            "/plain/twins",
            Requests {
                envoy: 4,
                service: 1,
            },
        )
    };
    cases.extend([
        twin(),
        twin().raises(CONFLICT, "in-flight", "still being executed"),
    ]);
    assert_each_kind_has_a_case(&cases);

    let envoy = api(&fake_service).await;
    // Counts the lines of the access log with this status and path. An empty status matches all.
    let logged = |status: &str, path: &str| {
        envoy
            .access_log_lines()
            .iter()
            .filter(|line| line.starts_with(status) && line.contains(path))
            .count()
    };

    let outcomes = all_at_once(SDKS.iter().map(async |sdk| {
        let (twins, barrier) = (format!("/plain/twins/{sdk}/"), Barrier::new());
        let done = Reply::ok(r#"{"id": "done"}"#).header("content-type", "application/json");
        fake_service.on(&twins, Behaviour::Barrier(barrier.clone(), done));
        // The service holds the first twin until the other has had its three refusals.
        let open = async {
            // This loop has no deadline, since `call` may first have to install the SDK. The
            // `select!` below drops it when the calls have ended.
            while logged("409 ", &twins) < 3 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            barrier.open();
            std::future::pending().await
        };
        tokio::select! { outcomes = call(sdk, &envoy, &cases) => outcomes, never = open => never }
    }))
    .await;

    // The only worker logs in order, so the log is complete once it has this request.
    send_once(envoy.addr(), Protocol::Http1, &Request::post("/last"))
        .await
        .unwrap();
    envoy
        .wait_access_log(|line| line.ends_with("/last"), PATIENCE)
        .await;

    for (sdk, mut outcomes) in outcomes.into_iter().enumerate() {
        assert_eq!(outcomes.len(), cases.len());
        // Either twin may win, so the success is put first.
        outcomes[cases.len() - 2..].sort_by_key(|twin| twin.get("id").is_none());
        for (case, outcome) in cases.iter().zip(outcomes) {
            let path = format!("{}/{}/", case.path, SDKS[sdk]);
            assert!(
                case.has(sdk, &outcome),
                "{path}: {outcome}, expected {:?}",
                case.error
            );

            let runs = fake_service
                .requests()
                .iter()
                .filter(|seen| seen.path.starts_with(&path))
                .count();
            let requests = Requests {
                envoy: logged("", &path),
                service: runs,
            };
            assert_eq!(requests, case.requests, "{path}");
        }
    }
}
