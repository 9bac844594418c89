//! Metrics by rule, traces and the audit trail, as `observability/` ships them.
//!
//! The audit trail is an access log that goes to a file and to an OpenTelemetry collector. The
//! collector is a second recording `FakeService`, which may be slow, refuse, or be gone. Requests
//! are alice's, and the default rule `payments` covers each POST.

use std::path::Path;
use std::time::{Duration, Instant};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value::StringValue;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message as _;
use serde_json::{Value, json};

use testkit::envoy::binary_version;
use testkit::envoy::config::cluster;
use testkit::*;

/// Returns the collector's protobuf payloads as searchable text.
fn texts(collector: &FakeService, path: &str) -> Vec<String> {
    let sent = collector
        .requests()
        .into_iter()
        .filter(|seen| seen.path.starts_with(path));
    sent.map(|seen| String::from_utf8_lossy(&seen.body).into_owned())
        .collect()
}

/// Decodes the spans of all whole exports that the collector has got.
fn spans(collector: &FakeService) -> impl Iterator<Item = Span> {
    let sent = collector
        .requests()
        .into_iter()
        .filter(|seen| seen.complete && seen.path.starts_with("/v1/traces"));
    sent.flat_map(|seen| {
        ExportTraceServiceRequest::decode(&*seen.body)
            .unwrap()
            .resource_spans
    })
    .flat_map(|resource| resource.scope_spans)
    .flat_map(|scope| scope.spans)
}

/// Returns the span's attribute of this name, if it is a string.
fn tag<'a>(span: &'a Span, name: &str) -> Option<&'a str> {
    let value = span
        .attributes
        .iter()
        .find(|attribute| attribute.key == name)?
        .value
        .as_ref()?;
    if let Some(StringValue(text)) = &value.value {
        Some(text)
    } else {
        None
    }
}

/// Starts an Envoy with the shipped `audit-trail.yaml` and `tracing.yaml`. `trail` is the audit
/// trail's file.
async fn envoy(
    service: &FakeService,
    collector: &FakeService,
    trail: &Path,
) -> Result<Envoy, String> {
    let mut plugin = plugin_with(json!({}));
    plugin["log_fields"] = json!(true);
    let list = |file: &str| documents_of(&format!("observability/{file}.yaml")).remove(0);
    let mut loggers = list("audit-trail");
    let mut tracing = list("tracing");
    // Long timeouts distinguish a blocking export from a busy machine.
    for recipe in [&mut loggers, &mut tracing] {
        replace_text(recipe, "1s", "30s");
    }
    replace_text(
        &mut loggers,
        "/var/log/envoy/idempotency-audit.log",
        trail.to_str().unwrap(),
    );
    let filters: Vec<Value> = tracing["http_filters"].take().as_array().unwrap().clone();
    Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .service_addr(service.addr())
        .hcm_patch(json!({"access_log": loggers, "tracing": tracing["tracing"]}))
        .filters_before(filters)
        .extra_cluster(cluster("otel-collector", collector.addr(), false))
        .try_start()
        .await
}

/// How often the first payment is retried.
const REPLAYS: usize = 6;

async fn pay(envoy: &Envoy, key: &str) -> Response {
    let request = Request::post("/pay?card=4111").key(key).body("amount=1");
    ask(envoy, Protocol::Http1, &request).await
}

/// The checks share one Envoy, because it is slow to start.
#[tokio::test(flavor = "multi_thread")]
async fn a_replay_names_the_first_trace_and_no_request_waits_for_the_collector() {
    let (service, collector) = (FakeService::start().await, FakeService::start().await);
    let trail = tempfile::NamedTempFile::new().unwrap();
    let started = envoy(&service, &collector, trail.path()).await;
    if binary_version() < [1, 37, 0] {
        // This Envoy's access logger lacks OTLP over HTTP, as the recipes note.
        assert!(started.is_err());
        return;
    }
    let envoy = started.unwrap();

    let key = unique_key();
    let first_trace = pay_and_replay(&envoy, &service, &key).await;
    assert_replay_links_to_first_trace(&collector, &first_trace).await;

    let written = wait_for_audit_trail(&collector, trail.path()).await;
    assert_trail_names_trace_and_short_ids(&written, &first_trace);
    assert_trail_has_no_secret(&collector, &written, &key);

    assert_no_payment_waits_for_the_collector(&envoy, &collector).await;
    assert_restarted_collector_gets_the_trail(&envoy, &collector).await;
    assert_eq!(service.executions_of(&key), 1);
}

/// Sends one payment and its retries. Returns the ID of the trace in which the payment ran.
async fn pay_and_replay(envoy: &Envoy, service: &FakeService, key: &str) -> String {
    assert_eq!(pay(envoy, key).await.status, 200);
    // The trace ID is the second part of `traceparent`.
    let first_trace = service.requests()[0]
        .header("traceparent")
        .unwrap()
        .split('-')
        .nth(1)
        .unwrap()
        .to_owned();
    for _ in 0..REPLAYS {
        assert!(pay(envoy, key).await.is_replay());
    }
    first_trace
}

/// The span of a replay is in a trace of its own, and links to the trace of the execution.
async fn assert_replay_links_to_first_trace(collector: &FakeService, first_trace: &str) {
    let (first, replay) = poll_until(
        PATIENCE,
        "the spans of the execution and a replay",
        async || {
            let of = |outcome| {
                spans(collector).find(|span| tag(span, "idempotency.outcome") == Some(outcome))
            };
            of("executed").zip(of("replayed"))
        },
    )
    .await;
    assert_eq!(tag(&replay, "idempotency.first_trace"), Some(first_trace));

    // The execution has no earlier trace, so its link ends without an ID.
    for (span, trace) in [(&replay, first_trace), (&first, "")] {
        let link = format!("https://traces.example.com/trace/{trace}");
        assert_eq!(tag(span, "idempotency.first_trace_url"), Some(&*link));
    }
    assert_ne!(
        idempotency::request::key::hex(&replay.trace_id),
        first_trace
    );

    // The age is the number of seconds for which the record has existed.
    let age: u64 = tag(&replay, "idempotency.age").unwrap().parse().unwrap();
    assert!(age < PATIENCE.as_secs());
}

/// Waits until the collector has a replay, and the file has a line for the payment and for each
/// replay. Returns the file's text.
async fn wait_for_audit_trail(collector: &FakeService, trail: &Path) -> String {
    poll_until(PATIENCE, "the audit trail", async || {
        texts(collector, "/v1/logs")
            .iter()
            .any(|text| text.contains("replayed rule=payments"))
            .then_some(())
    })
    .await;
    poll_until(PATIENCE, "the audit trail's file", async || {
        std::fs::read_to_string(trail)
            .ok()
            .filter(|text| text.matches('\n').count() == 1 + REPLAYS)
    })
    .await
}

fn assert_trail_names_trace_and_short_ids(written: &str, first_trace: &str) {
    let lines: Vec<Value> = written
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let of = |outcome: &str| {
        lines
            .iter()
            .find(|line| line["outcome"] == outcome)
            .unwrap()
    };
    assert_eq!(
        [&of("executed")["trace"], &of("replayed")["first_trace"]],
        [&json!(first_trace); 2]
    );
    // The record and the caller appear as IDs of eight characters.
    assert_eq!(
        ["record", "caller"].map(|name| of("executed")[name].as_str().unwrap().len()),
        [8; 2]
    );
}

/// Neither the collector nor the file gets the payment's key, query, caller or body.
fn assert_trail_has_no_secret(collector: &FakeService, written: &str, key: &str) {
    for secret in [key, "card=", "alice", "amount=1"] {
        assert!(
            !(texts(collector, "/v1/logs").concat() + written).contains(secret),
            "{secret}"
        );
    }
}

/// The collector takes 30 s to answer, then answers 503, and then is stopped.
async fn assert_no_payment_waits_for_the_collector(envoy: &Envoy, collector: &FakeService) {
    collector.on(
        "/v1",
        Behaviour::Respond(Reply::status(200).after(Duration::from_secs(30))),
    );
    pay_quickly_until(envoy, "upstream_rq_total").await;
    collector.on("/v1", Behaviour::Respond(Reply::status(503)));
    pay_quickly_until(envoy, "upstream_rq_503").await;
    collector.stop().await;
    pay_quickly_until(envoy, "upstream_cx_connect_fail").await;
}

/// Sends payments until `counter` of the collector's cluster rises, which shows that an export has
/// met the collector's fault. Each may take 15 s, half of what it would wait for a slow collector.
async fn pay_quickly_until(envoy: &Envoy, counter: &str) {
    let stat = format!("cluster.otel-collector.{counter}");
    let before = envoy.stat(&stat).await;
    poll_until(PATIENCE, counter, async || {
        let has_risen = envoy.stat(&stat).await > before;
        let began = Instant::now();
        assert_eq!(pay(envoy, &unique_key()).await.status, 200, "{counter}");
        assert!(
            began.elapsed() < Duration::from_secs(15),
            "{counter}: {:?}",
            began.elapsed()
        );
        has_risen.then_some(())
    })
    .await;
}

async fn assert_restarted_collector_gets_the_trail(envoy: &Envoy, stopped: &FakeService) {
    let restarted = FakeService::start_at(stopped.addr()).await;
    poll_until(
        PATIENCE,
        "the trail at the restarted collector",
        async || {
            assert_eq!(pay(envoy, &unique_key()).await.status, 200);
            (!texts(&restarted, "/v1/logs").is_empty()).then_some(())
        },
    )
    .await;
}

// The values of the option `metrics.per_rule`.
const PER_RULE: bool = true;
const TOTALS_ONLY: bool = false;

/// A plugin whose rule number N is named `v1.r-N`, and covers the paths below `/N/`.
fn numbered_rules(rules: usize, per_rule: bool) -> Value {
    let rule = |nth| json!({"name": format!("v1.r-{nth}"), "match": {"path": {"prefix": format!("/{nth}/")}}});
    json!({"store": {"shared_data": {}}, "metrics": {"per_rule": per_rule},
               "defaults": {"scope": [{"header": "x-account-id"}]}, "rules": (0..rules).map(rule).collect::<Vec<_>>()})
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_up_to_64_rules_has_separate_counters() {
    let service = FakeService::start().await;
    service.on("/63/fails", Behaviour::Respond(Reply::status(500)));

    let labels = documents_of("observability/by-rule.yaml").remove(0);
    let builder = Envoy::builder()
        .workers(2)
        .plugin(numbered_rules(65, TOTALS_ONLY))
        .service_addr(service.addr());
    let mut envoy = builder.bootstrap_patch(labels).start().await;

    assert_65_rules_have_no_counters_by_rule(&envoy).await;

    envoy
        .reload_listener(numbered_rules(64, PER_RULE))
        .await
        .unwrap();
    send_requests_to_three_rules(&envoy, &service).await;
    assert_only_three_rules_have_counted(&envoy).await;
}

/// `envoy` runs 65 rules without `per_rule`. With it, the same rules are refused.
async fn assert_65_rules_have_no_counters_by_rule(envoy: &Envoy) {
    assert!(!envoy.admin_get("/stats").await.contains("by_rule"));
    let refused = idempotency::config::load(numbered_rules(65, PER_RULE).to_string().as_bytes())
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("metrics.per_rule: got 65 rules, expected at most 64"),
        "{refused}"
    );
}

async fn send_requests_to_three_rules(envoy: &Envoy, service: &FakeService) {
    // Rule 0 gets a payment and two retries, and rule 63 a failure and two retries.
    let (paid, failed) = (unique_key(), unique_key());
    for (path, key, statuses) in [
        ("/0/pay", &paid, [200; 3]),
        ("/63/fails", &failed, [500, 424, 424]),
    ] {
        for status in statuses {
            assert_eq!(
                ask(envoy, Protocol::Http1, &Request::post(path).key(key))
                    .await
                    .status,
                status
            );
        }
        assert_eq!(service.executions_of(key), 1);
    }

    // Rule 7 gets a request without a key.
    assert_eq!(
        ask(envoy, Protocol::Http1, &Request::post("/7/pay"))
            .await
            .status,
        400
    );
}

/// The counters above zero are those of the requests in [`send_requests_to_three_rules`].
async fn assert_only_three_rules_have_counted(envoy: &Envoy) {
    let scrape = envoy.admin_get("/stats/prometheus").await;
    let by_rule = scrape
        .lines()
        .filter_map(|line| Some(line.split_once("idempotency_by_rule")?.1));
    let mut counted: Vec<&str> = by_rule
        .filter(|line| line.starts_with('{') && !line.ends_with(" 0"))
        .collect();
    counted.sort_unstable();
    let expected = [
        r#"{outcome="executed",rule="v1.r-0"} 1"#,
        r#"{outcome="executed",rule="v1.r-63"} 1"#,
        r#"{outcome="failed_replies",rule="v1.r-63"} 2"#,
        r#"{outcome="rejected",rule="v1.r-7"} 1"#,
        r#"{outcome="replayed",rule="v1.r-0"} 2"#,
        r#"{outcome="retained",rule="v1.r-63"} 1"#,
    ];
    assert_eq!(counted, expected);
}
