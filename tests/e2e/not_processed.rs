//! Requests that were not processed: refused HTTP/2 streams, and redirects that the client follows.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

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

/// An HTTP/2 service that refuses its first request, and executes the others.
struct Refusing {
    addr: SocketAddr,
    executions: Arc<AtomicUsize>,
}

impl Refusing {
    async fn start(refusal: Refusal) -> Refusing {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let executions = Arc::<AtomicUsize>::default();
        let (seen, executed) = (Arc::<AtomicUsize>::default(), executions.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, refusal, seen.clone(), executed.clone()));
            }
        });
        Refusing { addr, executions }
    }

    fn executions(&self) -> usize {
        self.executions.load(Ordering::SeqCst)
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Serves minimal HTTP/2 until the connection closes.
async fn serve(
    mut stream: TcpStream,
    refusal: Refusal,
    seen: Arc<AtomicUsize>,
    executions: Arc<AtomicUsize>,
) -> std::io::Result<()> {
    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;
    const STATUS_200: &[u8] = &[0x88];
    const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
    let mut preface = [0; 24];
    stream.read_exact(&mut preface).await?;
    stream.write_all(&frame(4, 0, 0, &[])).await?;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let [a, b, c, kind, flags, id @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        stream.read_exact(&mut payload).await?;
        let id = u32::from_be_bytes(id);
        let answer = match (kind, flags) {
            (4, 0) => frame(4, 1, 0, &[]),
            // The request is whole.
            (0 | 1, flags) if flags & END_STREAM != 0 => {
                if seen.fetch_add(1, Ordering::SeqCst) > 0 {
                    executions.fetch_add(1, Ordering::SeqCst);
                    frame(1, END_STREAM | END_HEADERS, id, STATUS_200)
                } else if refusal == Refusal::Reset {
                    frame(3, 0, id, &REFUSED_STREAM)
                } else {
                    frame(7, 0, 0, &[0; 8])
                }
            }
            _ => continue,
        };
        stream.write_all(&answer).await?;
    }
}

/// The same rule, inline and detached.
fn plugins() -> [Value; 2] {
    [default_plugin(), crate::detached::detached_plugin(json!({}))]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_stream_runs_at_the_retry() {
    for plugin in plugins() {
        let services = [Refusal::Reset, Refusal::GoAway].map(|refusal| (refusal, format!("/{refusal:?}")));
        let route =
            |(_, name): &(Refusal, String)| json!({"match": {"path": name}, "route": {"cluster": name}});
        let routes: Vec<Value> = services.iter().map(route).collect();
        let mut builder = Envoy::builder().plugin(plugin.clone()).routes(routes.clone());
        let mut refusing = Vec::new();
        for (refusal, name) in services {
            let service = Refusing::start(refusal).await;
            builder = builder.extra_cluster(cluster(&name, service.addr, true));
            refusing.push((name, service));
        }
        let envoy = with_execution(builder, &routes).start().await;
        for (path, service) in refusing {
            let what = format!("{path} {}", plugin["rules"][0]["execution"]);
            let request = Request::post(&path).key(unique_key()).body("amount=1");
            let refused = ask(&envoy, Protocol::Http1, &request).await;
            assert_eq!((refused.status, service.executions()), (503, 0), "{what}: {refused:?}");
            for replayed in [None, Some("true")] {
                let answer = ask(&envoy, Protocol::Http1, &request).await;
                assert_eq!((answer.status, service.executions()), (200, 1), "{what}: {answer:?}");
                assert_eq!(answer.header("idempotent-replayed"), replayed, "{what}");
            }
        }
    }
}

/// `curl -L`, `fetch` and others send the key along.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_follows_a_307_or_308_runs_once() {
    let origin = Origin::start().await;
    for (status, path) in [(307, "/service307"), (308, "/service308")] {
        let there = Reply::status(status).header("location", format!("{path}/"));
        origin.on(path, Behaviour::Respond(there)).on(&format!("{path}/"), Behaviour::Echo);
    }
    let redirect = |path: &str, code: &str| json!({"match": {"path": path}, "redirect": {"path_redirect": format!("{path}/"), "response_code": code}});
    let mut routes =
        vec![redirect("/route307", "TEMPORARY_REDIRECT"), redirect("/route308", "PERMANENT_REDIRECT")];
    routes.extend(default_routes());
    for plugin in plugins() {
        let builder = Envoy::builder().plugin(plugin).origin_addr(origin.addr()).routes(routes.clone());
        let envoy = with_execution(builder, &routes).start().await;
        for proto in Protocol::BOTH {
            for (status, path) in
                [(307, "/service307"), (308, "/service308"), (307, "/route307"), (308, "/route308")]
            {
                let key = unique_key();
                let request = |path: &str| Request::post(path).key(&key).body("amount=1");
                let first = send_once(envoy.addr(), proto, &request(path)).await.unwrap();
                assert_eq!(first.status, status, "{path}: {first:?}");
                let target = first.header("location").unwrap();
                let target = &target[target.rfind(path).unwrap()..];
                let answer = send_once(envoy.addr(), proto, &request(target)).await.unwrap();
                assert_eq!(answer.status, 200, "{path}: {answer:?}");
                let retry = send_once(envoy.addr(), proto, &request(target)).await.unwrap();
                assert_eq!((retry.status, &retry.body), (200, &answer.body), "{path}: {retry:?}");
                // The redirect is stored asynchronously.
                let again =
                    poll_until(PATIENCE / 10, &format!("the redirect of {path} once more"), async || {
                        let again = send_once(envoy.addr(), proto, &request(path)).await.unwrap();
                        (again.status != 422).then_some(again)
                    })
                    .await;
                assert_eq!((again.status, again.header("location")), (status, first.header("location")));
                assert_eq!(again.header("idempotent-replayed"), Some("true"), "{path}: {again:?}");
                let ran = origin.executions(|seen| seen.key() == Some(key.as_bytes()));
                assert_eq!(ran, if path.starts_with("/service") { 2 } else { 1 }, "{path}");
            }
        }
    }
}
