//! The shipped files close an idle connection before a service such as gunicorn does.

use std::time::Duration;

use testkit::files::read;
use testkit::manifests::edit;
use testkit::{Envoy, Port, Protocol, Request, Server, ask, shipped, unique_key};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::Cases;

/// gunicorn's default.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Runs one request, and reports when the connection is of no further use. If Envoy keeps it for
/// too long, the service closes it at the worst moment: as the next request arrives.
async fn serve(mut stream: TcpStream, runs: UnboundedSender<()>) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let response = b"HTTP/1.1 204 No Content\r\n\r\n";
    stream.write_all(response).await.unwrap();

    let _ = timeout(KEEP_ALIVE, stream.read_u8()).await;
    runs.send(()).unwrap();
    let _ = stream.read_u8().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_after_the_services_keep_alive_time_runs_once() {
    for file in ["envoy/minimal.yaml", "envoy/detached.yaml"] {
        let (sender, mut runs) = unbounded_channel();
        let service = Server::start(Port::new().listen(), move |stream| {
            serve(stream, sender.clone())
        });
        let bootstrap = shipped(file, &[("payments", &[service.addr])]);
        let envoy = Envoy::shipped(bootstrap).workers(1).start().await;

        for _ in 0..2 {
            let payment = Request::post("/payments").key(unique_key());
            let first = ask(&envoy, Protocol::Http1, &payment).await;
            let retry = ask(&envoy, Protocol::Http1, &payment).await;

            assert_eq!((first.status, retry.status), (204, 204), "{file}");
            runs.recv().await.unwrap();
            assert!(runs.is_empty(), "{file}");
        }
    }
}

#[test]
fn the_four_seconds_of_earlier_files_get_no_warning() {
    let file = read("envoy/embedded.yaml");

    let mut cases = Cases::default();
    cases.add(edit(&file, "idle_timeout: 1s", "idle_timeout: 4s"), &[]);
    cases.check();
}
