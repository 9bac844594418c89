//! Drives the store service without Envoy, which would be the limit. An execution is a claim and a
//! completion, in a message each.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use idempotency::store::redis::SCRIPTS;
use idempotency::store::redis::script::Script;
use serde_json::{Value, json};

use testkit::{ServiceStream, all_at_once};

use super::{PREFIX, Service};
use crate::load::{Meter, Shot};
use crate::turns::{Effort, medians, round};
use crate::upstream::ANSWER;
use crate::{Fallible, RUNTIME, wait};

/// How many streams there are, and how many executions run on each: a few busy workers, and many
/// quiet ones.
const SHAPES: [(usize, usize); 2] = [(4, 32), (128, 1)];
/// The size of a stored response: the body, and about this much for its headers.
const RESPONSE_BYTES: usize = ANSWER + 100;

pub fn measure(services: &[Service], effort: Effort) -> Fallible<Value> {
    for service in services {
        for script in [SCRIPTS.claim, SCRIPTS.complete] {
            service
                .redis
                .blocking()
                .command(&["SCRIPT", "LOAD", script.source]);
        }
    }

    let mut rows = Vec::new();
    for (streams, running) in SHAPES {
        println!("\nWithout Envoy: {streams} streams, {running} execution(s) on each");
        let mut samples = vec![Vec::new(); services.len()];
        // The first round is the warm-up.
        for _ in 0..=effort.rounds {
            for (service, samples) in services.iter().zip(&mut samples) {
                let open = (0..streams).map(|_| ServiceStream::greeted(service.instance.addr()));
                let streams = wait(all_at_once(open));
                let mut meter = Meter::new(&[service.instance.process.pid()], &service.servers);
                meter.measure(|| wait(drive_all(streams, running, effort.time)))?;
                samples.push(meter.take_sample());
            }
        }

        for (service, samples) in services.iter().zip(&samples) {
            let sample = medians(&samples[1..]);
            let mut row = json!({
                "name": service.name, "streams": streams, "executions_on_each": running,
                "executions_per_second": sample.rate.round(), "p50_us": sample.p50.round(), "p99_us": sample.p99.round(),
                "cpu_us": round(sample.cpu, 1), "executions_per_core_second": (1e6 / sample.cpu).round(),
            });
            for (name, cpu) in sample.servers {
                row["servers_cpu_us"][name] = json!(round(cpu, 1));
            }
            println!("  {row}");
            rows.push(row);
        }
    }
    Ok(rows.into())
}

async fn drive_all(
    streams: Vec<ServiceStream>,
    running: usize,
    time: Duration,
) -> Fallible<Vec<Shot>> {
    let end = Instant::now() + time;
    let tasks = streams
        .into_iter()
        .map(|stream| RUNTIME.spawn(drive(stream, running, end)));
    let mut shots = Vec::new();
    for task in all_at_once(tasks).await {
        shots.extend(task??);
    }
    Ok(shots)
}

/// Keeps `running` executions on a stream until `end`, and checks that Redis grants each claim and
/// stores each response.
async fn drive(mut stream: ServiceStream, running: usize, end: Instant) -> Fallible<Vec<Shot>> {
    let mut waiting: VecDeque<_> = (0..running)
        .map(|_| Execution::claim(&mut stream))
        .collect();
    let mut shots = Vec::new();
    while let Some(execution) = waiting.pop_front() {
        let reply = stream
            .reply()
            .await
            .map_err(|status| format!("a stream ended with status {status}"))?;
        let expected = if execution.is_completing {
            "applied"
        } else {
            "claimed"
        };
        if !reply.contains(expected) {
            return Err(format!("an execution got the reply {reply:?}").into());
        }

        if !execution.is_completing {
            waiting.push_back(execution.complete(&mut stream));
            continue;
        }

        shots.push(Shot {
            took: execution.start.elapsed(),
            status: Some(200),
        });
        if Instant::now() < end {
            waiting.push_back(Execution::claim(&mut stream));
        }
    }
    Ok(shots)
}

/// An execution that waits for a reply.
struct Execution {
    /// As long as a store key. It also serves as the fingerprint, and half of it as the owner.
    id: String,
    start: Instant,
    is_completing: bool,
}

impl Execution {
    fn claim(stream: &mut ServiceStream) -> Self {
        static BEGUN: AtomicU64 = AtomicU64::new(0);
        let id = format!("{:064x}", BEGUN.fetch_add(1, Ordering::Relaxed));
        let execution = Self {
            id,
            start: Instant::now(),
            is_completing: false,
        };
        execution.call(
            stream,
            SCRIPTS.claim,
            &["10000", "20000", "retain", "bench", "", ""],
        );
        execution
    }

    fn complete(self, stream: &mut ServiceStream) -> Self {
        self.call(
            stream,
            SCRIPTS.complete,
            &["1", "20000", &"a".repeat(RESPONSE_BYTES)],
        );
        Self {
            is_completing: true,
            ..self
        }
    }

    fn call(&self, stream: &mut ServiceStream, script: Script, arguments: &[&str]) {
        let (key, nonce, never) = ([PREFIX, &self.id].concat(), "1", "9999999999999");
        let (owner, fingerprint, version) = (&self.id[32..], self.id.as_str(), "1");
        let words = [
            "EVALSHA",
            script.sha1,
            "1",
            &key,
            nonce,
            never,
            owner,
            fingerprint,
            version,
        ];
        stream.send(&[&words[..], arguments].concat());
    }
}
