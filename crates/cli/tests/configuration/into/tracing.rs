//! A payment is in its trace, with OpenTelemetry and with Zipkin.
//!
//! The filter sends a detached request before Envoy's router has added the trace headers. So a
//! script fetches them from an internal echo listener, which returns the headers that it gets.
//!
//! In `tracing.yaml`, `/payments/unsampled` is never sampled, `/payments/inline` runs inline, and
//! the log has the trace of each listener's span.

use testkit::manifests::edit;
use testkit::{
    Envoy, FakeService, Port, Reply, Request, Seen, eventually, new_payment, unique_key,
};

use super::protected::{
    DETACHED_RULE, Protected, detached_requests, logged_lines, retry, send, send_and_leave, shop,
};

const ECHO_CLUSTER: &str = "idempotency-trace";
const CLIENT_SPAN: &str = "00000000000000aa";
/// Whether the spans of a trace are exported.
const SAMPLED: bool = true;
const UNSAMPLED: bool = false;

#[derive(Debug, Clone, Copy)]
enum Tracer {
    OpenTelemetry,
    Zipkin,
}

/// What trace headers say.
#[derive(Debug)]
struct Context {
    trace_id: String,
    span_id: String,
    is_sampled: bool,
}

impl Context {
    fn for_client(is_sampled: bool) -> Self {
        Self {
            trace_id: unique_key().replace('-', ""),
            span_id: CLIENT_SPAN.to_owned(),
            is_sampled,
        }
    }
}

impl Tracer {
    fn provider(self) -> &'static str {
        match self {
            Self::OpenTelemetry => {
                r#"{ name: envoy.tracers.opentelemetry, typed_config: {
                "@type": type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig,
                service_name: shop,
                http_service: { http_uri: { uri: "http://collector/v1/traces", cluster: collector, timeout: 10s } } } }"#
            }
            Self::Zipkin => {
                r#"{ name: envoy.tracers.zipkin, typed_config: {
                "@type": type.googleapis.com/envoy.config.trace.v3.ZipkinConfig,
                collector_cluster: collector,
                collector_endpoint: /api/v2/spans,
                collector_endpoint_version: HTTP_JSON } }"#
            }
        }
    }

    fn protect(self, rules: &str) -> Protected {
        let source = edit(&shop("tracing.yaml"), "TRACER", self.provider());

        Protected::new(rules, &source, &[])
    }

    fn add_headers(self, request: Request, context: &Context) -> Request {
        let Context {
            trace_id, span_id, ..
        } = context;
        let flag = u8::from(context.is_sampled);

        match self {
            Self::OpenTelemetry => {
                request.header("traceparent", format!("00-{trace_id}-{span_id}-0{flag}"))
            }
            Self::Zipkin => request
                .header("x-b3-traceid", trace_id)
                .header("x-b3-spanid", span_id)
                .header("x-b3-sampled", flag.to_string()),
        }
    }

    fn read_headers(self, seen: &Seen) -> Context {
        match self {
            Self::OpenTelemetry => {
                let parts: Vec<&str> = only_value(seen, "traceparent").split('-').collect();

                Context {
                    trace_id: parts[1].to_owned(),
                    span_id: parts[2].to_owned(),
                    is_sampled: parts[3] == "01",
                }
            }
            Self::Zipkin => Context {
                trace_id: only_value(seen, "x-b3-traceid").to_owned(),
                span_id: only_value(seen, "x-b3-spanid").to_owned(),
                is_sampled: only_value(seen, "x-b3-sampled") == "1",
            },
        }
    }

    /// How the ID of a trace or a span is spelled in an export.
    fn exported(self, id: &str) -> Vec<u8> {
        match self {
            Self::OpenTelemetry => hex::decode(id).unwrap(),
            Self::Zipkin => id.as_bytes().to_vec(),
        }
    }
}

fn only_value<'s>(seen: &'s Seen, name: &str) -> &'s str {
    assert_eq!(seen.header_lines(name).len(), 1, "{name}: {seen:?}");

    seen.header(name).unwrap()
}

/// A protected shop with its service and its collector.
struct TracedShop {
    tracer: Tracer,
    envoy: Envoy,
    service: FakeService,
    collector: FakeService,
}

impl TracedShop {
    async fn start(tracer: Tracer, mut protected: Protected) -> Self {
        let service = FakeService::start().await;
        let collector = FakeService::start().await;
        collector.respond("/", Reply::status(200));
        protected.redirect("collector", collector.addr());

        Self {
            tracer,
            envoy: protected.start(&service).await,
            service,
            collector,
        }
    }

    /// A new key, and a payment whose lines in the access log begin with it.
    fn payment(&self, path: &str, client: Option<&Context>) -> (String, Request) {
        let (key, payment) = new_payment(path);
        let mut payment = payment.header("x-label", &key);
        if let Some(context) = client {
            payment = self.tracer.add_headers(payment, context);
        }

        (key, payment)
    }

    /// Asserts that the payment ran once, in the trace of the listener's span. Returns what the
    /// service got.
    async fn assert_ran_in_trace(&self, key: &str, client: Option<&Context>) -> Context {
        let runs = self.service.runs_of(key);
        assert_eq!(runs.len(), 1);
        assert_no_private_header(&runs[0]);

        // The execution listener has no span, so its line in the log is `-`.
        let mut listener_traces = logged_lines(&self.envoy, key).await;
        listener_traces.retain(|trace_id| trace_id != "-");

        let context = self.tracer.read_headers(&runs[0]);
        assert_eq!(listener_traces, [context.trace_id.as_str()]);
        if let Some(client) = client {
            assert_eq!(context.trace_id, client.trace_id);
            assert_ne!(context.span_id, client.span_id);
        }

        context
    }

    fn has_exported(&self, id: &str) -> bool {
        let wanted = self.tracer.exported(id);

        self.collector
            .requests()
            .iter()
            .any(|export| export.body.windows(wanted.len()).any(|part| part == wanted))
    }

    /// Waits for the span that the service takes for its parent.
    async fn wait_for_export(&self, context: &Context) {
        eventually("the collector has the span", async || {
            self.has_exported(&context.trace_id) && self.has_exported(&context.span_id)
        })
        .await;
    }

    async fn echo_calls(&self) -> u64 {
        let counter = format!("cluster.{ECHO_CLUSTER}.upstream_rq_total");

        self.envoy.stat(&counter).await
    }
}

fn assert_no_private_header(seen: &Seen) {
    for (name, _) in &seen.headers {
        let name = String::from_utf8_lossy(name);

        assert!(!name.starts_with("x-idempotency-execution-"), "{name}");
    }
}

async fn assert_payments_are_traced(shop: &TracedShop) {
    // Each row has the path, the client's trace headers, and whether the trace is exported.
    // The sampled ones come last, so that an export of the others would have arrived by the end.
    let mut unsampled_traces = Vec::new();
    for (path, client, is_sampled) in [
        ("/payments/unsampled", None, UNSAMPLED),
        ("/payments", Some(Context::for_client(UNSAMPLED)), UNSAMPLED),
        ("/payments", None, SAMPLED),
        ("/payments", Some(Context::for_client(SAMPLED)), SAMPLED),
        ("/payments/inline", None, SAMPLED),
    ] {
        let (key, payment) = shop.payment(path, client.as_ref());
        assert!(send(&shop.envoy, &payment).await.ran());

        let context = shop.assert_ran_in_trace(&key, client.as_ref()).await;
        assert_eq!(context.is_sampled, is_sampled, "{path} {client:?}");
        if is_sampled {
            shop.wait_for_export(&context).await;
        } else {
            unsampled_traces.push(context.trace_id);
        }
    }

    for trace_id in unsampled_traces {
        assert!(!shop.has_exported(&trace_id), "{trace_id}");
    }

    // Four of the five payments were detached: all but `/payments/inline`.
    assert_eq!(detached_requests(&shop.envoy).await, 4);
}

async fn assert_trace_outlives_client(shop: &TracedShop) {
    for client in [None, Some(Context::for_client(SAMPLED))] {
        let (key, payment) = shop.payment("/payments", client.as_ref());
        send_and_leave(&shop.envoy, &shop.service, &payment).await;

        let context = shop.assert_ran_in_trace(&key, client.as_ref()).await;
        shop.wait_for_export(&context).await;

        assert!(retry(&shop.envoy, &payment).await.is_replay());
        assert_eq!(shop.service.executions_of(&key), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_is_in_its_trace_with_opentelemetry() {
    let tracer = Tracer::OpenTelemetry;
    let shop = TracedShop::start(tracer, tracer.protect(DETACHED_RULE)).await;

    assert_payments_are_traced(&shop).await;
    assert_trace_outlives_client(&shop).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_is_in_its_trace_with_zipkin() {
    let tracer = Tracer::Zipkin;
    let shop = TracedShop::start(tracer, tracer.protect(DETACHED_RULE)).await;

    assert_payments_are_traced(&shop).await;
    assert_trace_outlives_client(&shop).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fingerprint_has_the_clients_traceparent_and_not_envoys() {
    let tracer = Tracer::OpenTelemetry;
    let rules = format!("{DETACHED_RULE}  fingerprint: {{ headers: [traceparent] }}\n");
    let shop = TracedShop::start(tracer, tracer.protect(&rules)).await;

    for client in [None, Some(Context::for_client(SAMPLED))] {
        let (key, payment) = shop.payment("/payments", client.as_ref());
        let first = send(&shop.envoy, &payment).await;
        shop.assert_ran_in_trace(&key, client.as_ref()).await;
        assert!(send(&shop.envoy, &payment).await.replays(&first));

        let other_trace = Context::for_client(SAMPLED);
        let other = tracer.add_headers(payment.without("traceparent"), &other_trace);
        assert_eq!(send(&shop.envoy, &other).await.status, 422);
        assert_eq!(shop.service.executions_of(&key), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_echo_does_not_fail_the_payment() {
    let tracer = Tracer::OpenTelemetry;
    let echo_port = Port::new();
    let mut protected = tracer.protect(DETACHED_RULE);
    protected.redirect(ECHO_CLUSTER, echo_port.addr());
    let shop = TracedShop::start(tracer, protected).await;

    assert_runs_with_clients_header(&shop, "the echo refuses connections").await;

    let echo = FakeService::serve(echo_port.listen());
    echo.respond("/", Reply::status(500));
    assert_runs_with_clients_header(&shop, "the echo fails").await;

    echo.hold("/");
    assert_runs_with_clients_header(&shop, "the echo hangs").await;

    // The echo was asked while it listened, and all three payments stayed detached.
    assert_eq!(echo.requests().len(), 2);
    assert_eq!(detached_requests(&shop.envoy).await, 3);
}

/// Without the echo, the service gets the client's `traceparent` as it was sent.
async fn assert_runs_with_clients_header(shop: &TracedShop, case: &str) {
    let (key, payment) = shop.payment("/payments", Some(&Context::for_client(SAMPLED)));
    assert!(send(&shop.envoy, &payment).await.ran(), "{case}");

    let runs = shop.service.runs_of(&key);
    assert_eq!(runs.len(), 1, "{case}");
    assert_eq!(runs[0].header("traceparent"), payment.value("traceparent"));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_request_that_may_be_detached_calls_the_echo() {
    let tracer = Tracer::OpenTelemetry;
    let shop = TracedShop::start(tracer, tracer.protect(DETACHED_RULE)).await;

    for (method, path, calls) in [
        ("GET", "/payments", 0),
        ("PUT", "/payments", 0),
        ("POST", "/search", 0),
        ("POST", "/payments/inline", 0),
        ("POST", "/payments", 1),
    ] {
        let (key, request) = shop.payment(path, None);
        assert!(send(&shop.envoy, &request.method(method)).await.ran());

        shop.assert_ran_in_trace(&key, None).await;
        assert_eq!(shop.echo_calls().await, calls, "{method} {path}");
    }
}

#[test]
fn a_listener_without_tracing_gets_no_tracing_configuration() {
    let traced = Tracer::Zipkin.protect(DETACHED_RULE).bootstrap.to_string();

    let source = edit(&shop("tracing.yaml"), "tracing: { provider: TRACER }", "");
    let untraced = Protected::new(DETACHED_RULE, &source, &[]);
    let untraced = untraced.bootstrap.to_string();

    for part in [
        ECHO_CLUSTER,
        "idempotency_trace",
        "httpCall",
        "traceparent",
        "x-b3-",
    ] {
        assert!(traced.contains(part), "{part}");
        assert!(!untraced.contains(part), "{part}");
    }
}
