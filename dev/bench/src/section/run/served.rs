//! Our store without an Envoy in front, as the hand-written one is measured: `serve-store`, and
//! clients that only claim and complete.

use std::collections::VecDeque;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use idempotency::request::key::hex;
use idempotency::store::redis::script::COMPACT_SCRIPTS;
use testkit::process::cpu_time;
use testkit::store_service::StoreService;
use testkit::{ServiceStream, all_at_once};

use super::BUSY;
use super::by_hand::{DAY, RESPONSE_BYTES};
use super::spent::{ENGINE_THREAD, Spent, thread_time, with_children};
use crate::{Fallible, wait};

/// One for each worker of Envoy.
const STREAMS: u32 = 2;

pub struct Served {
    service: StoreService,
    /// The process of Redis, or the first one of PostgreSQL.
    server: Option<u32>,
}

/// A client that waits for a reply.
struct Client {
    key: String,
    owner: String,
    has_claim: bool,
}

impl Served {
    pub fn start(binary: &Path, store: &str, server: Option<u32>) -> Self {
        let mut command = Command::new(binary);
        command.args(["serve-store", "--no-token", "--store", store]);
        command.args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
        let service = wait(StoreService::spawn(command));
        wait(service.wait_ready());
        Self { service, server }
    }

    /// Returns the number of executions that it has recorded.
    pub fn run(&self, time: Duration) -> Fallible<u64> {
        let end = Instant::now() + time;
        let each = (0..STREAMS).map(async |_| -> Fallible<u64> {
            let (mut stream, mut count) = (ServiceStream::greeted(self.service.addr()).await, 0);
            let mut waiting: VecDeque<_> = (0..BUSY.connections / STREAMS)
                .map(|_| Client::claim(&mut stream))
                .collect();
            while let Some(client) = waiting.pop_front() {
                let reply = stream
                    .reply()
                    .await
                    .map_err(|status| format!("gRPC status {status}"))?;
                if !reply.contains(if client.has_claim {
                    "applied"
                } else {
                    "claimed"
                }) {
                    return Err(format!("serve-store: {reply}").into());
                } else if client.has_claim {
                    count += 1;
                    waiting.extend((Instant::now() < end).then(|| Client::claim(&mut stream)));
                } else {
                    waiting.push_back(client.complete(&mut stream));
                }
            }
            Ok(count)
        });
        wait(all_at_once(each)).into_iter().sum()
    }

    pub fn spent(&self) -> Spent {
        let pid = self.service.process.pid();
        let engine = thread_time(pid, ENGINE_THREAD);
        let server = self.server.map(with_children).unwrap_or_default();
        Spent {
            service: cpu_time(pid).saturating_sub(engine),
            engine,
            server,
            ..Spent::default()
        }
    }
}

impl Client {
    fn claim(stream: &mut ServiceStream) -> Self {
        let key = format!("idem:{}", hex(&random(32)));
        let client = Self {
            key,
            owner: hex(&random(16)),
            has_claim: false,
        };
        let terms = format!(
            "60000 {DAY} takeover default  {} 65536 3000 0",
            hex(&random(18))
        );
        let terms: Vec<_> = terms.split(' ').map(str::as_bytes).collect();
        client.send(stream, COMPACT_SCRIPTS.claim.sha1, &terms);
        client
    }

    fn complete(self, stream: &mut ServiceStream) -> Self {
        let (life, response) = (DAY.to_string(), random(RESPONSE_BYTES));
        self.send(
            stream,
            COMPACT_SCRIPTS.complete.sha1,
            &[b"1", life.as_bytes(), &response],
        );
        Self {
            has_claim: true,
            ..self
        }
    }

    /// docs/dev/store-protocol.md has the words.
    fn send(&self, stream: &mut ServiceStream, digest: &str, rest: &[&[u8]]) {
        let (never, fingerprint) = (u64::MAX.to_string(), self.owner.repeat(2));
        let words = [
            "EVALSHA",
            digest,
            "1",
            &self.key,
            "7",
            &never,
            &self.owner,
            &fingerprint,
            "1",
        ];
        stream.send(&[&words.map(str::as_bytes), rest].concat());
    }
}

fn random(length: usize) -> Vec<u8> {
    std::iter::repeat_with(|| fastrand::u8(..))
        .take(length)
        .collect()
}
