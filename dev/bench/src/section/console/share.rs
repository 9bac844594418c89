//! Measures which share of the time a server works.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use testkit::process::cpu_time;

use crate::Fallible;

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of intervals over which a share is taken.
pub const WINDOW: usize = 5;

/// Runs `work`. Also returns the largest CPU time over wall time that any of the processes had in
/// any window meanwhile.
pub fn largest_during<T>(
    processes: &[u32],
    work: impl FnOnce() -> Fallible<T>,
) -> Fallible<(T, f64)> {
    let read = || {
        (
            Instant::now(),
            processes.iter().map(|id| cpu_time(*id)).collect::<Vec<_>>(),
        )
    };

    let (working, ended) = mpsc::channel::<()>();
    let mut readings = vec![read()];
    let result = thread::scope(|scope| {
        let readings = &mut readings;
        scope.spawn(move || {
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                readings.push(read());
            }
            readings.push(read());
        });

        // Dropping the sender ends the readings.
        let _working = working;
        work()
    })?;

    let shares = readings
        .iter()
        .zip(&readings[WINDOW.min(readings.len() - 1)..])
        .flat_map(|((began, before), (ended, after))| {
            before
                .iter()
                .zip(after)
                .map(|(before, after)| (*after - *before).div_duration_f64(*ended - *began))
        });
    Ok((result, shares.fold(0.0, f64::max)))
}

/// The least share of the processes over the next window.
pub fn least(processes: &[u32]) -> f64 {
    let (began, before) = (
        Instant::now(),
        processes.iter().map(|id| cpu_time(*id)).collect::<Vec<_>>(),
    );
    (0..WINDOW).for_each(|_| thread::sleep(INTERVAL));
    let spent = processes
        .iter()
        .zip(before)
        .map(|(id, before)| cpu_time(*id) - before);
    spent
        .min()
        .unwrap_or_default()
        .div_duration_f64(began.elapsed())
}
