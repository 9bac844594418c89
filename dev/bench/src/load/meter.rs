//! Sums up the time, the CPU time and the latencies of turns.

use std::time::{Duration, Instant};

use testkit::process::cpu_time;

use crate::Fallible;

/// The name and the process ID of a server behind the subject.
pub type Server = (&'static str, u32);

/// The result of one request.
#[derive(Debug, Clone, Copy)]
pub struct Shot {
    pub took: Duration,
    /// `None` if the connection failed.
    pub status: Option<u16>,
}

/// Returns a latency percentile in microseconds. `shots` must be sorted.
pub fn percentile(shots: &[Shot], percent: usize) -> f64 {
    shots
        .get(shots.len() * percent / 100)
        .map_or(f64::NAN, |shot| shot.took.as_secs_f64() * 1e6)
}

/// The result of one run.
#[derive(Debug, Clone)]
pub struct Sample {
    /// Requests per second.
    pub rate: f64,
    /// Latency, in microseconds.
    pub p50: f64,
    pub p99: f64,
    /// Processor time per request, in microseconds.
    pub cpu: f64,
    /// The same for each server.
    pub servers: Vec<(&'static str, f64)>,
}

/// The sums of a subject's turns since the last sample.
pub struct Meter {
    processes: Vec<u32>,
    servers: Vec<(Server, Duration)>,
    shots: Vec<Shot>,
    time: Duration,
    cpu: Duration,
}

impl Meter {
    pub fn new(processes: &[u32], servers: &[Server]) -> Self {
        let servers = servers
            .iter()
            .map(|server| (*server, Duration::ZERO))
            .collect();
        let (shots, time, cpu) = Default::default();
        Self {
            processes: processes.to_vec(),
            servers,
            shots,
            time,
            cpu,
        }
    }

    /// Runs one turn, and returns its shots.
    pub fn measure(&mut self, turn: impl FnOnce() -> Fallible<Vec<Shot>>) -> Fallible<&[Shot]> {
        let spent = || -> Duration { self.processes.iter().map(|id| cpu_time(*id)).sum() };
        let servers_before: Vec<Duration> = self
            .servers
            .iter()
            .map(|((_, id), _)| cpu_time(*id))
            .collect();
        let (cpu_before, start) = (spent(), Instant::now());
        let shots = turn()?;
        self.time += start.elapsed();
        self.cpu += spent().saturating_sub(cpu_before);
        for (((_, id), cpu), before) in self.servers.iter_mut().zip(servers_before) {
            *cpu += cpu_time(*id).saturating_sub(before);
        }
        let earlier = self.shots.len();
        self.shots.extend(shots);
        Ok(&self.shots[earlier..])
    }

    /// Sums up the turns since the last call.
    pub fn take_sample(&mut self) -> Sample {
        let mut shots = std::mem::take(&mut self.shots);
        shots.sort_by_key(|shot| shot.took);
        let requests = shots.len() as f64;
        let each = |cpu: &mut Duration| std::mem::take(cpu).as_secs_f64() * 1e6 / requests;
        Sample {
            rate: requests / std::mem::take(&mut self.time).as_secs_f64(),
            p50: percentile(&shots, 50),
            p99: percentile(&shots, 99),
            cpu: each(&mut self.cpu),
            servers: self
                .servers
                .iter_mut()
                .map(|((name, _), cpu)| (*name, each(cpu)))
                .collect(),
        }
    }
}
