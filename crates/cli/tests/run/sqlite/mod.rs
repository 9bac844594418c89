//! `run --store FILE`: what was acknowledged survives, and a file in trouble gives 503.

mod chained;
mod faults;
mod refusals;
mod restarts;
mod room;

use std::collections::BTreeMap;
use std::path::Path;

use testkit::cli::{Running, has_ended};
use testkit::{FakeService, Request, Response, eventually, new_payment};

/// A payment that was answered.
struct Paid {
    key: String,
    request: Request,
    response: Response,
}

impl Paid {
    /// Sends a new payment to this path, which must run.
    async fn at(running: &Running, path: &str) -> Self {
        let (key, request) = new_payment(path);
        let response = running.ask(&request).await;
        assert!(response.ran(), "{response:?}");
        Self {
            key,
            request,
            response,
        }
    }

    /// Its retry is a replay, and the service has run it once.
    async fn assert_kept(&self, running: &Running, service: &FakeService) {
        let retry = running.ask(&self.request).await;
        assert!(retry.replays(&self.response), "{:?}", retry.kind());
        assert_eq!(service.executions_of(&self.key), 1);
    }
}

/// Kills the command, and waits until its Envoy has ended too.
async fn kill(mut running: Running) {
    let envoy = running.envoy();
    running.signal(libc::SIGKILL);
    assert_eq!(running.exit_code().await, None);
    eventually("Envoy ends with the command", async || has_ended(&envoy)).await;
}

async fn stop(mut running: Running) {
    running.signal(libc::SIGTERM);
    assert_eq!(running.exit_code().await, Some(0));
}

/// The name and the bytes of each entry.
fn contents(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries
        .map(|it| {
            (
                it.file_name().into_string().unwrap(),
                std::fs::read(it.path()).unwrap_or_default(),
            )
        })
        .collect()
}
