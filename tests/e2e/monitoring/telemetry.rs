//! Metrics by rule, traces and the audit trail, as `observability/` ships them.
//!
//! The audit trail is an access log that goes to a file and to an OpenTelemetry collector. The
//! collector is a second recording `Origin`, which may be slow, refuse, or be gone. Requests are
//! alice's, and the default rule `payments` covers each POST.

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
fn texts(collector: &Origin, path: &str) -> Vec<String> {
    let sent = collector
        .requests()
        .into_iter()
        .filter(|seen| seen.path.starts_with(path));
    sent.map(|seen| String::from_utf8_lossy(&seen.body).into_owned())
        .collect()
}

/// Decodes the spans of all whole exports that the collector has got.
fn spans(collector: &Origin) -> impl Iterator<Item = Span> {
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

/// An Envoy with everything that the recipes add.
async fn envoy(origin: &Origin, collector: &Origin, trail: &Path) -> Result<Envoy, String> {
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
        .origin_addr(origin.addr())
        .hcm_patch(json!({"access_log": loggers, "tracing": tracing["tracing"]}))
        .filters_before(filters)
        .extra_cluster(cluster("otel-collector", collector.addr(), false))
        .try_start()
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_names_the_first_trace_and_no_request_waits_for_the_collector() {
    let (origin, collector) = (Origin::start().await, Origin::start().await);
    let trail = tempfile::NamedTempFile::new().unwrap();
    let started = envoy(&origin, &collector, trail.path()).await;
    if binary_version() < [1, 37, 0] {
        // This Envoy's access logger lacks OTLP over HTTP, as the recipes note.
        assert!(started.is_err());
        return;
    }
    let envoy = started.unwrap();
    let pay = async |key: &str| {
        ask(
            &envoy,
            Protocol::Http1,
            &Request::post("/pay?card=4111").key(key).body("amount=1"),
        )
        .await
    };

    // One payment runs, and is replayed six times.
    let key = unique_key();
    assert_eq!(pay(&key).await.status, 200);
    // The trace ID is the second part of `traceparent`.
    let first_trace = origin.requests()[0]
        .header("traceparent")
        .unwrap()
        .split('-')
        .nth(1)
        .unwrap()
        .to_owned();
    for _ in 0..6 {
        assert!(pay(&key).await.is_replay());
    }

    // The span of a replay is in a trace of its own, and links to that of the execution.
    let (first, replay) = poll_until(
        PATIENCE,
        "the spans of the execution and a replay",
        async || {
            let of = |outcome| {
                spans(&collector).find(|span| tag(span, "idempotency.outcome") == Some(outcome))
            };
            of("executed").zip(of("replayed"))
        },
    )
    .await;
    assert_eq!(tag(&replay, "idempotency.first_trace"), Some(&*first_trace));
    for (span, trace) in [(&replay, &*first_trace), (&first, "")] {
        let link = format!("https://traces.example.com/trace/{trace}");
        assert_eq!(tag(span, "idempotency.first_trace_url"), Some(&*link));
    }
    assert_ne!(
        idempotency::request::key::hex(&replay.trace_id),
        first_trace
    );
    assert!(
        tag(&replay, "idempotency.age")
            .unwrap()
            .parse::<u64>()
            .unwrap()
            < PATIENCE.as_secs()
    );

    // The audit trail reaches the collector and the file, which has a line for each of the 7
    // requests.
    let collector_has = |outcome: &'static str| {
        let collector = &collector;
        async move || {
            texts(collector, "/v1/logs")
                .iter()
                .any(|text| text.contains(outcome))
                .then_some(())
        }
    };
    poll_until(
        PATIENCE,
        "the audit trail",
        collector_has("replayed rule=payments"),
    )
    .await;
    let written = poll_until(PATIENCE, "the audit trail's file", async || {
        std::fs::read_to_string(trail.path())
            .ok()
            .filter(|text| text.matches('\n').count() == 7)
    })
    .await;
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
    // The record and the caller appear as short IDs, and nothing secret appears.
    assert_eq!(
        ["record", "caller"].map(|name| of("executed")[name].as_str().unwrap().len()),
        [8; 2]
    );
    for secret in [key.as_str(), "card=", "alice", "amount=1"] {
        assert!(
            !(texts(&collector, "/v1/logs").concat() + &written).contains(secret),
            "{secret}"
        );
    }

    // Each fault lasts until an export has met it. A request that waited for the collector would take 30 s.
    let pay_quickly_until = async |until: &str| {
        let stat = format!("cluster.otel-collector.{until}");
        let before = envoy.stat(&stat).await;
        poll_until(PATIENCE, until, async || {
            let (is_met, began) = (envoy.stat(&stat).await > before, Instant::now());
            assert_eq!(pay(&unique_key()).await.status, 200, "{until}");
            assert!(
                began.elapsed() < Duration::from_secs(15),
                "{until}: {:?}",
                began.elapsed()
            );
            is_met.then_some(())
        })
        .await;
    };

    // The collector is slow, then refuses, and then is gone.
    collector.on(
        "/v1",
        Behaviour::Respond(Reply::status(200).after(Duration::from_secs(30))),
    );
    pay_quickly_until("upstream_rq_total").await;
    collector.on("/v1", Behaviour::Respond(Reply::status(503)));
    pay_quickly_until("upstream_rq_503").await;
    collector.stop().await;
    pay_quickly_until("upstream_cx_connect_fail").await;

    // When it is back, it gets the trail again.
    let back = Origin::start_at(collector.addr()).await;
    poll_until(PATIENCE, "the trail goes on", async || {
        assert_eq!(pay(&unique_key()).await.status, 200);
        (!texts(&back, "/v1/logs").is_empty()).then_some(())
    })
    .await;
    assert_eq!(origin.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_up_to_64_rules_has_counters_of_its_own() {
    let origin = Origin::start().await;
    origin.on("/63/fails", Behaviour::Respond(Reply::status(500)));
    // Rule number N is named `v1.r-N`, and covers the paths below `/N/`.
    let plugin = |rules: usize, per_rule: bool| {
        let rule = |nth| json!({"name": format!("v1.r-{nth}"), "match": {"path": {"prefix": format!("/{nth}/")}}});
        json!({"store": {"shared_data": {}}, "metrics": {"per_rule": per_rule},
               "defaults": {"scope": [{"header": "x-account-id"}]}, "rules": (0..rules).map(rule).collect::<Vec<_>>()})
    };
    let labels = documents_of("observability/by-rule.yaml").remove(0);
    let builder = Envoy::builder()
        .workers(2)
        .plugin(plugin(65, false))
        .origin_addr(origin.addr());
    let mut envoy = builder.bootstrap_patch(labels).start().await;

    // 65 rules are allowed only without counters by rule.
    assert!(!envoy.admin_get("/stats").await.contains("by_rule"));
    let refused = idempotency::config::load(plugin(65, true).to_string().as_bytes())
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("metrics.per_rule: got 65 rules, expected at most 64"),
        "{refused}"
    );
    envoy.reload_listener(plugin(64, true)).await.unwrap();

    // Rule 0 gets a payment and two retries, and rule 63 a failure and two retries.
    let (paid, failed) = (unique_key(), unique_key());
    for (path, key, statuses) in [
        ("/0/pay", &paid, [200; 3]),
        ("/63/fails", &failed, [500, 424, 424]),
    ] {
        for status in statuses {
            assert_eq!(
                ask(&envoy, Protocol::Http1, &Request::post(path).key(key))
                    .await
                    .status,
                status
            );
        }
        assert_eq!(origin.executions_of(key), 1);
    }

    // Rule 7 gets a request without a key.
    assert_eq!(
        ask(&envoy, Protocol::Http1, &Request::post("/7/pay"))
            .await
            .status,
        400
    );

    // Only the counters of these three rules are above zero.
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
