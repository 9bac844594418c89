//! A payment that is still running when `run` is told to stop. `run` must wait for it before it
//! stops Envoy.

use std::net::SocketAddr;

use testkit::cli::Running;
use testkit::{Barrier, Client, FakeService, PATIENCE, Pending, Protocol, Request, Response};

/// The seconds that `run` gives Envoy to end, after the drain.
pub const ENVOY_END: u64 = 5;

/// A request that the service has got, and doesn't answer yet.
pub struct Held {
    barrier: Barrier,
    pending: Pending,
}

impl Held {
    /// Sends the request to the address of `run`, and returns once the service holds it.
    pub async fn begin(service: &FakeService, run: SocketAddr, request: &Request) -> Self {
        let barrier = service.hold("/");
        let pending = Client::connect(run, Protocol::Http1)
            .await
            .start(request)
            .await
            .unwrap();
        barrier.wait_arrived(1, PATIENCE).await;
        Self { barrier, pending }
    }

    /// Lets the service answer, and checks that the client gets that answer.
    pub async fn finish(self) -> Response {
        self.barrier.open();
        let response = self.pending.finish().await.unwrap();
        assert!(response.ran(), "{response:?}");
        response
    }
}

/// Sends SIGTERM to `run` alone, and returns the most seconds that it says it will wait for a
/// running request.
pub async fn begin_stop(running: &mut Running) -> u64 {
    running.process.terminate();
    running.wait_output(" s at most").await;
    assert_eq!(running.process.exited(), None);

    // The number is the last word before " s at most".
    let output = running.output();
    let (before, _) = output.split_once(" s at most").unwrap();
    before.rsplit(' ').next().unwrap().parse().unwrap()
}
