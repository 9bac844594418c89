//! Only the time of the attempt that was sent makes a 503 a slow one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use testkit::{Port, Protocol, Redis, Request, Server, retry_until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use super::{Shop, stop};

/// Above the time after which a 503 counts as slow.
const LONG: Duration = Duration::from_secs(3);

/// A service, and how often it has run. Its late 503 follows a prompt 1xx response.
fn start_service() -> (Server, Arc<AtomicUsize>) {
    let runs = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&runs);

    let serve = move |mut stream: TcpStream| {
        let runs = Arc::clone(&counter);
        async move {
            let mut request = Vec::new();
            while !request.ends_with(b"amount=1") {
                request.push(stream.read_u8().await?);
            }
            runs.fetch_add(1, Ordering::SeqCst);

            if request.starts_with(b"POST /payments/late") {
                stream
                    .write_all(b"HTTP/1.1 103 Early Hints\r\n\r\n")
                    .await?;
                tokio::time::sleep(LONG).await;
            }
            let status = if request.starts_with(b"POST /payments/") {
                503
            } else {
                200
            };
            let head =
                format!("HTTP/1.1 {status} -\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            stream.write_all(head.as_bytes()).await
        }
    };
    (Server::start(Port::new().listen(), serve), runs)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_connection_that_times_out_does_not_make_a_prompt_503_slow() {
    // With a full queue, this port never completes a connection.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let full = socket.listen(0).unwrap();
    let _queued = TcpStream::connect(full.local_addr().unwrap())
        .await
        .unwrap();

    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let port = full.local_addr().unwrap().port();
    let hosts = format!(
        "      - lb_endpoints:\n        - endpoint: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: {port} }} }} }}"
    );
    shop.folder
        .edit("envoy.yaml", "      - lb_endpoints:", &hosts);
    shop.folder.edit(
        "envoy.yaml",
        "    load_assignment:",
        "    connect_timeout: 3s\n    load_assignment:",
    );
    let (service, runs) = start_service();
    let ports = [shop.service.addr(), service.addr]
        .map(|address| format!("port_value: {} ", address.port()));
    shop.folder.edit("envoy.yaml", &ports[0], &ports[1]);
    shop.folder.edit("idempotency.yaml", "detached", "inline");
    shop.protect();

    // One worker takes the hosts in turn. So after this, each first attempt goes to the full port.
    let run = shop.start(&["--", "--concurrency", "1"]).await;
    shop.pay("first").await;

    for (path, status, expected_runs) in [("/payments/busy", 503, 2), ("/payments/late", 424, 1)] {
        let before = runs.load(Ordering::SeqCst);
        let request = Request::post(path).key(path).body("amount=1");
        let start = Instant::now();
        assert_eq!(shop.ask(&request).await.status, 503);
        assert!(start.elapsed() >= LONG);

        let is_decided = |response: &testkit::Response| response.status != 409;
        let (retry, _) =
            retry_until(shop.ingress.addr(), Protocol::Http1, &request, is_decided).await;
        assert_eq!(
            (retry.status, runs.load(Ordering::SeqCst) - before),
            (status, expected_runs)
        );
    }
    stop(run).await;
}
