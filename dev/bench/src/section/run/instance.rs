//! One `idempotency run`, and the processor time of its parts.

use std::fs::read_to_string;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use testkit::process::cpu_time;
use testkit::scratch::Scratch;
use testkit::{PATIENCE, Port, Process, wait_until};

use crate::load::{Content, Counter, Expected, Keys, Subject};
use crate::{Bench, Fallible, records, upstream};

/// The threads of the store service and of the engine.
const STORE_THREADS: [&str; 2] = ["idempotency-rpc", "idempotency-sql"];
/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

pub struct Instance {
    pub subject: Subject,
    process: Process,
    /// The process of Redis, or the first one of PostgreSQL.
    server: Option<u32>,
    _log: Scratch,
}

/// Processor time since the start.
#[derive(Clone, Copy, Default)]
pub struct Spent {
    pub envoy: Duration,
    /// The command without its store.
    pub command: Duration,
    /// The store within the command, or a hand-written one, with its server.
    pub store: Duration,
}

impl Instance {
    /// Starts the command with its defaults. Its lines go to a file, as those for people.
    pub fn start(
        bench: &Bench,
        name: &str,
        binary: &Path,
        store: &[&str],
        server: Option<u32>,
    ) -> Fallible<Self> {
        let (port, log) = (Port::new(), Scratch::new());
        let mut command = Command::new(binary);
        command.args([
            "run",
            "--scope",
            "header:x-account-id",
            "--upstream",
            &format!("http://{}", bench.upstream),
        ]);
        command.args(["--listen", &port.addr().to_string()]).args(store);
        let (number, path) = (port.number(), log.path().join("log"));
        drop(port);
        let mut process = Process::start(command, &path);
        process.wait_ready(|| read_to_string(&path).is_ok_and(|text| text.contains("listening on")))?;
        let subject = Subject {
            name: name.to_owned(),
            against: "redis".to_owned(),
            port: number,
            path: upstream::PAYMENT.to_owned(),
            method: "POST",
            keys: Keys::New,
            expected: Expected::Executions,
            counter: Counter::Upstream,
            headers: String::new(),
            content: Content::Text,
            replay_mark: Some("idempotent-replayed"),
            processes: [process.pid()].into_iter().chain(children(process.pid())).collect(),
            servers: Vec::new(),
        };
        records::check_replay(&subject)?;
        Ok(Self { subject, process, server, _log: log })
    }

    pub fn spent(&self) -> Spent {
        let pid = self.process.pid();
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let of_store = |thread: std::fs::DirEntry| {
            let name = read_to_string(thread.path().join("comm")).ok()?;
            STORE_THREADS.contains(&name.trim()).then(|| on_processor(&thread.path()))
        };
        let store: Duration = threads.filter_map(of_store).sum();
        Spent {
            envoy: children(pid).into_iter().map(cpu_time).sum(),
            command: cpu_time(pid).saturating_sub(store),
            store: store + self.server.map(with_children).unwrap_or_default(),
        }
    }

    /// Waits until all results are stored, and the database is closed.
    pub fn stop(mut self) {
        self.process.terminate();
        wait_until(PATIENCE, "the end of run", || self.process.exited());
    }
}

impl Spent {
    /// Microseconds for each of so many executions: of Envoy, the command, the store, and all.
    pub fn each_since(self, before: Self, executions: u64) -> [f64; 4] {
        let each = |now: Duration, then| now.saturating_sub(then).as_secs_f64() * 1e6 / executions as f64;
        let [envoy, command, store] = [
            each(self.envoy, before.envoy),
            each(self.command, before.command),
            each(self.store, before.store),
        ];
        [envoy, command, store, envoy + command + store]
    }
}

/// The processor time of a server and its children, also of those that have ended, such as PostgreSQL's vacuum.
pub fn with_children(pid: u32) -> Duration {
    let stat = read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // `cutime` and `cstime`.
    let ended = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(13).take(2);
    let ended = TICK * ended.filter_map(|ticks| ticks.parse::<u32>().ok()).sum::<u32>();
    let running = children(pid).into_iter().map(|child| on_processor(format!("/proc/{child}").as_ref()));
    cpu_time(pid) + ended + running.sum()
}

fn on_processor(thread: &Path) -> Duration {
    let stat = read_to_string(thread.join("schedstat")).unwrap_or_default();
    Duration::from_nanos(stat.split(' ').next().and_then(|it| it.parse().ok()).unwrap_or_default())
}

fn children(pid: u32) -> Vec<u32> {
    let list = read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    list.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}
