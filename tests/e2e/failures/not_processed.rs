//! Requests that were not processed: refused HTTP/2 streams, and redirects that the client follows.
//!
//! `origin` is the service, and counts how often each key has reached it.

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
    let seen = Arc::<AtomicUsize>::default();
    frames::start(move |id| {
        if seen.fetch_add(1, Ordering::SeqCst) > 0 {
            executions.fetch_add(1, Ordering::SeqCst);
            frames::ok(id, b"")
        } else if refusal == Refusal::Reset {
            frames::frame(frames::RST_STREAM, frames::NO_FLAGS, id, &REFUSED_STREAM)
        } else {
            frames::frame(GOAWAY, frames::NO_FLAGS, 0, &[0; 8])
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

/// See RFC 9113 section 8.7.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_stream_runs_at_the_retry() {
    for plugin in plugins() {
        // Each kind of refusal has a service, with a route and a cluster of its name.
        let services =
            [Refusal::Reset, Refusal::GoAway].map(|refusal| (refusal, format!("/{refusal:?}")));
        let route = |(_, name): &(Refusal, String)| json!({"match": {"path": name}, "route": {"cluster": name}});
        let routes: Vec<Value> = services.iter().map(route).collect();
        let mut builder = Envoy::builder()
            .plugin(plugin.clone())
            .routes(routes.clone());
        let mut refusing = Vec::new();
        for (refusal, name) in services {
            let executions = Arc::<AtomicUsize>::default();
            let service = refusing_service(refusal, executions.clone());
            builder = builder.extra_cluster(cluster(&name, service.addr, true));
            refusing.push((name, executions, service));
        }
        let envoy = with_execution(builder, &routes).start().await;

        for (path, executions, _service) in refusing {
            let what = format!("{path} {}", plugin["rules"][0]["execution"]);
            let request = Request::post(&path).key(unique_key()).body("amount=1");

            let refused = ask(&envoy, Protocol::Http1, &request).await;
            assert_eq!(
                (refused.status, executions.load(Ordering::SeqCst)),
                (503, 0),
                "{what}: {refused:?}"
            );

            // The first retry runs, and the second is replayed.
            for replayed in [None, Some("true")] {
                let answer = ask(&envoy, Protocol::Http1, &request).await;
                assert_eq!(
                    (answer.status, executions.load(Ordering::SeqCst)),
                    (200, 1),
                    "{what}: {answer:?}"
                );
                assert_eq!(answer.header("idempotent-replayed"), replayed, "{what}");
            }
        }
    }
}

/// `curl -L`, `fetch` and others send the key along.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_follows_a_307_or_308_runs_once() {
    let origin = Origin::start().await;
    // Each redirect leads to the same path with a slash at its end. The service sends two, and
    // Envoy's routes the other two.
    for (status, path) in [(307, "/service307"), (308, "/service308")] {
        let there = Reply::status(status).header("location", format!("{path}/"));
        origin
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
            .origin_addr(origin.addr())
            .routes(routes.clone());
        let envoy = with_execution(builder, &routes).start().await;
        for proto in Protocol::BOTH {
            for (status, path) in [
                (307, "/service307"),
                (308, "/service308"),
                (307, "/route307"),
                (308, "/route308"),
            ] {
                let key = unique_key();
                let request = |path: &str| Request::post(path).key(&key).body("amount=1");

                let first = send_once(envoy.addr(), proto, &request(path))
                    .await
                    .unwrap();
                assert_eq!(first.status, status, "{path}: {first:?}");

                // The client follows with the same key. Envoy's own `location` is a whole URL.
                let target = first.header("location").unwrap();
                let target = &target[target.rfind(path).unwrap()..];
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

                // A retry at the first path gets the redirect as a replay, and 422 until that is
                // stored.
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

                // The payment has reached the service once, and so has the request that the service
                // redirected.
                let ran = origin.executions(|seen| seen.key() == Some(key.as_bytes()));
                assert_eq!(
                    ran,
                    if path.starts_with("/service") { 2 } else { 1 },
                    "{path}"
                );
            }
        }
    }
}
