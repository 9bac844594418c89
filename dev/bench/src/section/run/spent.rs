//! The processor time of the parts of a subject.

use std::fs::read_to_string;
use std::path::Path;
use std::time::Duration;

use testkit::process::cpu_time;

pub const SERVICE_THREAD: &str = "idempotency-rpc";
pub const ENGINE_THREAD: &str = "idempotency-sql";
/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

/// Processor time since the start.
#[derive(Clone, Copy, Default)]
pub struct Spent {
    pub envoy: Duration,
    /// The command without its store.
    pub command: Duration,
    /// What speaks gRPC between Envoy and the engine.
    pub service: Duration,
    /// The engine, or a hand-written store. Both include SQLite.
    pub engine: Duration,
    /// Redis or PostgreSQL.
    pub server: Duration,
}

/// Microseconds for each execution, in the order of [`PARTS`].
pub type Each = [f64; PARTS.len()];

/// The last three are sums.
pub const PARTS: [&str; 8] = [
    "envoy",
    "command",
    "service",
    "engine",
    "server",
    "all",
    "store",
    "no_service",
];

impl Spent {
    pub fn each_since(self, before: Self, executions: u64) -> Each {
        let [envoy, command, service, engine, server] = [
            (self.envoy, before.envoy),
            (self.command, before.command),
            (self.service, before.service),
            (self.engine, before.engine),
            (self.server, before.server),
        ]
        .map(|(now, then)| now.saturating_sub(then).as_secs_f64() * 1e6 / executions as f64);
        let store = service + engine + server;
        [
            envoy,
            command,
            service,
            engine,
            server,
            envoy + command + store,
            store,
            engine + server,
        ]
    }
}

/// The processor time of a process's threads of this name.
pub fn thread_time(pid: u32, name: &str) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let named = threads
        .filter(|it| read_to_string(it.path().join("comm")).is_ok_and(|own| own.trim() == name));
    named.map(|thread| on_processor(&thread.path())).sum()
}

/// The processor time of a server and its children, also of those that have ended, such as
/// PostgreSQL's vacuum.
pub fn with_children(pid: u32) -> Duration {
    let stat = read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // `cutime` and `cstime`.
    let ended = stat
        .rsplit(") ")
        .next()
        .unwrap_or_default()
        .split(' ')
        .skip(13)
        .take(2);
    let ended = TICK
        * ended
            .filter_map(|ticks| ticks.parse::<u32>().ok())
            .sum::<u32>();
    let running = children(pid)
        .into_iter()
        .map(|child| on_processor(format!("/proc/{child}").as_ref()));
    cpu_time(pid) + ended + running.sum()
}

fn on_processor(thread: &Path) -> Duration {
    let stat = read_to_string(thread.join("schedstat")).unwrap_or_default();
    Duration::from_nanos(
        stat.split(' ')
            .next()
            .and_then(|it| it.parse().ok())
            .unwrap_or_default(),
    )
}

pub fn children(pid: u32) -> Vec<u32> {
    let list = read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    list.split_whitespace()
        .filter_map(|child| child.parse().ok())
        .collect()
}
