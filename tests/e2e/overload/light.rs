//! A caller that sends one small payment at a time while others overload Envoy.
//!
//! It shows that heavy callers don't starve a light one. If they do, it reports a finding to the
//! clients' log, which fails the test at its end.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use super::clients::{Clients, Outcome};
use super::service::{Payment, SMALL};

const PAUSE: Duration = Duration::from_millis(20);

pub struct LightCaller {
    clients: Clients,
    is_stopped: Arc<AtomicBool>,
    /// When each payment began and ended, and its outcome.
    tries: JoinHandle<Vec<(Range<Instant>, Outcome)>>,
}

impl LightCaller {
    pub fn start(clients: &Clients, envoy: SocketAddr) -> LightCaller {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (caller, must_stop) = (clients.clone(), Arc::clone(&is_stopped));
        let tries = tokio::spawn(async move {
            let mut tries = Vec::new();
            while !must_stop.load(Ordering::Relaxed) {
                let begin = Instant::now();
                let outcome = caller.pay(envoy, &Payment::new("light", SMALL)).await;
                tries.push((begin..Instant::now(), outcome));
                tokio::time::sleep(PAUSE).await;
            }
            tries
        });
        LightCaller {
            clients: clients.clone(),
            is_stopped,
            tries,
        }
    }

    /// Reports if the caller was not served. Payments that overlap an `excused` time don't count.
    /// Returns a summary.
    ///
    /// A busy machine can hold any operation for longer than its timeout, so one payment in five
    /// may be refused.
    pub async fn stop(self, excused: &[Range<Instant>]) -> String {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut tries = self.tries.await.expect("the light caller");

        // A payment doesn't count either if a replaced listener has closed its connection.
        tries.retain(|(time, outcome)| {
            *outcome != Outcome::Drained
                && !excused
                    .iter()
                    .any(|it| it.start < time.end && time.start < it.end)
        });
        let refused = tries
            .iter()
            .filter(|(_, outcome)| !outcome.is_served())
            .count();
        let slowest = tries
            .iter()
            .map(|(time, _)| time.end - time.start)
            .max()
            .unwrap_or_default();
        let summary = format!(
            "{} of {} served, slowest {slowest:.2?}",
            tries.len() - refused,
            tries.len()
        );
        if refused > tries.len().div_ceil(5) {
            self.clients
                .report("a light caller was refused", summary.clone());
        }
        summary
    }
}
