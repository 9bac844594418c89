//! Requests that were not processed: refused HTTP/2 streams, and redirects that the client follows.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use testkit::envoy::config::cluster;
use testkit::*;

/// How an HTTP/2 service refuses a stream (RFC 9113 sections 6.8 and 8.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// `RST_STREAM` with `REFUSED_STREAM`.
    Reset,
    /// `GOAWAY` without an error, whose last stream is 0.
    GoAway,
}

/// Starts an HTTP/2 service that refuses its first request. It executes and counts the others.
fn refusing_service(refusal: Refusal, executions: Arc<AtomicUsize>) -> Server {
    const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
    const GOAWAY: u8 = 7;
    const NO_STREAM_AND_NO_ERROR: [u8; 8] = [0; 8];
    let seen = Arc::<AtomicUsize>::default();
    frames::start(move |id| {
        if seen.fetch_add(1, Ordering::SeqCst) > 0 {
            executions.fetch_add(1, Ordering::SeqCst);
            frames::ok(id, b"")
        } else if refusal == Refusal::Reset {
            frames::frame(frames::RST_STREAM, frames::NO_FLAGS, id, &REFUSED_STREAM)
        } else {
            frames::frame(GOAWAY, frames::NO_FLAGS, 0, &NO_STREAM_AND_NO_ERROR)
        }
    })
}

/// The same rule, inline and detached.
fn plugins() -> [Value; 2] {
    [
        default_plugin(),
        crate::execution::detached::detached_plugin(json!({})),
    ]
}

/// A refusing service, which has a route and a cluster of its own.
struct Service {
    cluster: &'static str,
    path: &'static str,
    executions: Arc<AtomicUsize>,
    server: Server,
}

impl Service {
    fn start(refusal: Refusal, cluster: &'static str, path: &'static str) -> Self {
        let executions = Arc::<AtomicUsize>::default();
        let server = refusing_service(refusal, executions.clone());
        Self {
            cluster,
            path,
            executions,
            server,
        }
    }

    fn route(&self) -> Value {
        json!({"match": {"path": self.path}, "route": {"cluster": self.cluster}})
    }

    fn runs(&self) -> usize {
        self.executions.load(Ordering::SeqCst)
    }
}

/// The request gets 503 and hasn't run. Its first retry runs, and the second is replayed.
async fn assert_runs_at_the_retry(envoy: &Envoy, service: &Service, what: &str) {
    let request = Request::post(service.path)
        .key(unique_key())
        .body("amount=1");

    let refused = ask(envoy, Protocol::Http1, &request).await;
    assert_eq!(
        (refused.status, service.runs()),
        (503, 0),
        "{what}: {refused:?}"
    );

    for replayed in [None, Some("true")] {
        let answer = ask(envoy, Protocol::Http1, &request).await;
        assert_eq!(
            (answer.status, service.runs()),
            (200, 1),
            "{what}: {answer:?}"
        );
        assert_eq!(answer.header("idempotent-replayed"), replayed, "{what}");
    }
}

/// A refused stream was not processed (RFC 9113 section 8.7), so the filter releases its key.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_stream_runs_at_the_retry() {
    for plugin in plugins() {
        let services = [
            Service::start(Refusal::Reset, "reset", "/Reset"),
            Service::start(Refusal::GoAway, "go-away", "/GoAway"),
        ];
        let routes: Vec<Value> = services.iter().map(Service::route).collect();
        let mut builder = Envoy::builder()
            .plugin(plugin.clone())
            .routes(routes.clone());
        for service in &services {
            let is_http2 = true;
            builder =
                builder.extra_cluster(cluster(service.cluster, service.server.addr, is_http2));
        }
        let envoy = with_execution(builder, &routes).start().await;

        for service in services {
            let what = format!("{} {}", service.path, plugin["rules"][0]["execution"]);
            assert_runs_at_the_retry(&envoy, &service, &what).await;
        }
    }
}

struct Redirect {
    status: u16,
    path: &'static str,
    /// How often the key reaches the service: once for the payment, and once more if the service
    /// itself sends the redirect.
    runs: usize,
}

#[rustfmt::skip]
const REDIRECTS: [Redirect; 4] = [
    Redirect { status: 307, path: "/service307", runs: 2 },
    Redirect { status: 308, path: "/service308", runs: 2 },
    Redirect { status: 307, path: "/route307", runs: 1 },
    Redirect { status: 308, path: "/route308", runs: 1 },
];

/// Follows the redirect as a client does, and then retries at both paths.
async fn assert_followed_once(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    case: Redirect,
) {
    let Redirect { status, path, runs } = case;
    let key = unique_key();
    let request = |path: &str| Request::post(path).key(&key).body("amount=1");

    let first = send_once(envoy.addr(), proto, &request(path))
        .await
        .unwrap();
    assert_eq!(first.status, status, "{path}: {first:?}");

    // The client follows with the same key. Envoy's own `location` is a whole URL, of which only
    // the path is needed.
    let location = first.header("location").unwrap();
    let target = &location[location.rfind(path).unwrap()..];
    let answer = send_once(envoy.addr(), proto, &request(target))
        .await
        .unwrap();
    assert_eq!(answer.status, 200, "{path}: {answer:?}");

    let retry = send_once(envoy.addr(), proto, &request(target))
        .await
        .unwrap();
    assert_eq!(
        (retry.status, &retry.body),
        (200, &answer.body),
        "{path}: {retry:?}"
    );

    // A retry at the first path gets 422 until the redirect is stored, and then its replay.
    let again = poll_until(
        PATIENCE / 10,
        &format!("the redirect of {path} once more"),
        async || {
            let again = send_once(envoy.addr(), proto, &request(path))
                .await
                .unwrap();
            (again.status != 422).then_some(again)
        },
    )
    .await;
    assert_eq!(
        (again.status, again.header("location")),
        (status, first.header("location"))
    );
    assert_eq!(
        again.header("idempotent-replayed"),
        Some("true"),
        "{path}: {again:?}"
    );

    let ran = service.executions(|seen| seen.key() == Some(key.as_bytes()));
    assert_eq!(ran, runs, "{path}");
}

/// `curl -L`, `fetch` and others send the same key to the target of a redirect. The filter must
/// not take that request for a mismatch.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_follows_a_307_or_308_runs_once() {
    let service = FakeService::start().await;
    // Each redirect leads to the same path with a slash at its end. The service sends two, and
    // Envoy's routes the other two.
    for (status, path) in [(307, "/service307"), (308, "/service308")] {
        let there = Reply::status(status).header("location", format!("{path}/"));
        service
            .on(path, Behaviour::Respond(there))
            .on(&format!("{path}/"), Behaviour::Echo);
    }

    let redirect = |path: &str, code: &str| json!({"match": {"path": path}, "redirect": {"path_redirect": format!("{path}/"), "response_code": code}});
    let mut routes = vec![
        redirect("/route307", "TEMPORARY_REDIRECT"),
        redirect("/route308", "PERMANENT_REDIRECT"),
    ];
    routes.extend(default_routes());

    for plugin in plugins() {
        let builder = Envoy::builder()
            .plugin(plugin)
            .service_addr(service.addr())
            .routes(routes.clone());
        let envoy = with_execution(builder, &routes).start().await;
        for proto in Protocol::BOTH {
            for case in REDIRECTS {
                assert_followed_once(&envoy, &service, proto, case).await;
            }
        }
    }
}
