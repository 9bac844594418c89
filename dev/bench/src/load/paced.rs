//! An open loop: requests arrive on a schedule, however slowly the subject answers.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use testkit::{Client, Request, all_at_once};

use super::Shot;
use crate::{Fallible, RUNTIME, wait};

/// Sends `rate` requests per second for `time`, and waits for their responses. Latency counts from
/// the scheduled time, so it includes the wait for a free connection.
pub fn shoot(
    clients: &mut Vec<Client>,
    time: Duration,
    rate: u32,
    request: impl Fn() -> Request,
) -> Fallible<Vec<Shot>> {
    let (release, idle) = mpsc::channel();
    clients
        .drain(..)
        .try_for_each(|client| release.send(client).map_err(|_| "no receiver"))?;

    let (start, mut tasks) = (Instant::now(), Vec::new());
    let schedule = (0..).map(|number| start + Duration::from_secs(number) / rate);
    for due in schedule.take_while(|due| *due < start + time) {
        let (request, release) = (request(), release.clone());
        // Tokio's timers round up to a millisecond, which is more than most requests take.
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let mut client = idle.recv()?;
        tasks.push(RUNTIME.spawn(async move {
            let status = client.send(&request).await.ok().map(|answer| answer.status);
            let shot = Shot {
                took: due.elapsed(),
                status,
            };
            let _ = release.send(client);
            shot
        }));
    }

    let shots = wait(all_at_once(tasks))
        .into_iter()
        .collect::<Result<_, _>>()?;
    clients.extend(idle.try_iter());
    Ok(shots)
}
