//! Runs Envoy under callgrind, and counts the instructions of a request.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use testkit::envoy::binary;
use testkit::process::run;
use testkit::scratch::Scratch;
use testkit::{PATIENCE, unique_key, wait_until};

use crate::Fallible;
use crate::load::{Length, Load, Setting, Subject, send};

const WARM_UP: usize = 100;
const REQUESTS: u32 = 300;
/// Meanwhile the result is stored. Otherwise its write may share a round trip with the next claim.
const PAUSE: Duration = Duration::from_millis(10);
const SLOW_REQUESTS: u32 = 30;
/// It is short enough for the filter to keep ticking at its busy rate.
const SLOW_PAUSE: Duration = Duration::from_millis(100);
const MAIN_THREAD: &str = "1";

/// A folder with a script that starts Envoy under callgrind, and with the dumps of one Envoy.
pub struct Callgrind(Scratch);

struct Count {
    requests: f64,
    seconds: f64,
    threads: Threads,
}

/// The instructions of each thread, by valgrind's number for it.
type Threads = BTreeMap<String, f64>;

impl Callgrind {
    pub fn new() -> Fallible<Self> {
        run(Command::new("valgrind").arg("--version"));

        let callgrind = Self(Scratch::new());
        fs::create_dir(callgrind.dumps())?;
        // Without instrumentation, Envoy compiles the module several times as fast.
        let script = format!(
            "#!/bin/sh\nexec valgrind --quiet --tool=callgrind --instr-atstart=no --separate-threads=yes \
             --callgrind-out-file='{}/%p' '{}' \"$@\"\n",
            callgrind.dumps().display(),
            binary().display()
        );
        fs::write(callgrind.envoy(), script)?;
        fs::set_permissions(callgrind.envoy(), Permissions::from_mode(0o755))?;
        Ok(callgrind)
    }

    /// The program to start in place of Envoy.
    pub fn envoy(&self) -> PathBuf {
        self.0.path().join("envoy")
    }

    /// Returns a worker's instructions for one request. Envoy must be the subject's first process.
    ///
    /// Timers fire by the clock, so their share grows with valgrind's slowness and the machine's
    /// load. Two counts at different paces tell the cost of a request from that of a second.
    pub fn instructions(&self, subject: &Subject) -> Fallible<f64> {
        let pid = subject.processes[0];
        tell(pid, &["instrumentation", "on"]);
        // Valgrind now translates all code again, so the first calls of the store can time out.
        wait_until(PATIENCE, "an answer under callgrind", || {
            let request = subject.request(&unique_key(), Setting::USUAL.body);
            send(subject.port, &request)
                .ok()
                .filter(|response| response.status == 200)
        });

        // With several connections, the count would depend on how their events fall together.
        let setting = Setting {
            connections: 1,
            ..Setting::USUAL
        };
        let mut load = Load::connect(subject, setting);
        load.run(Length::Requests(WARM_UP))?;

        let fast = self.count(pid, &mut load, REQUESTS, PAUSE)?;
        let slow = self.count(pid, &mut load, SLOW_REQUESTS, SLOW_PAUSE)?;

        // Only the connection's worker counts. The other threads flush logs and statistics, by
        // timers that are too irregular to subtract.
        let others = fast.threads.iter().filter(|(id, _)| *id != MAIN_THREAD);
        let busiest = others.max_by(|a, b| a.1.total_cmp(b.1));
        let (worker, in_fast) = busiest.ok_or("callgrind wrote no dump")?;
        let in_slow = slow.threads[worker];

        let scale = fast.seconds / slow.seconds;
        // The closer the two paces are, the more the subtraction magnifies any noise.
        if scale * slow.requests > fast.requests / 2.0 {
            return Err(format!("{}: the machine is too busy for a count", subject.name).into());
        }
        Ok((in_fast - scale * in_slow) / (fast.requests - scale * slow.requests))
    }

    fn count(&self, pid: u32, load: &mut Load, requests: u32, pause: Duration) -> Fallible<Count> {
        // Unlike `zero`, a dump resets the counters of every thread.
        self.dump(pid)?;
        let start = Instant::now();
        for _ in 0..requests {
            load.run(Length::Requests(1))?;
            sleep(pause);
        }

        let threads = self.dump(pid)?;
        Ok(Count {
            requests: requests.into(),
            seconds: start.elapsed().as_secs_f64(),
            threads,
        })
    }

    /// Returns the instructions since the last dump.
    fn dump(&self, pid: u32) -> Fallible<Threads> {
        tell(pid, &["dump"]);

        let mut threads = Threads::new();
        for file in fs::read_dir(self.dumps())? {
            let file = file?;
            let text = fs::read_to_string(file.path())?;
            let field = |name| text.lines().find_map(|line| line.strip_prefix(name));
            if let (Some(thread), Some(total)) = (field("thread: "), field("totals: ")) {
                threads.insert(thread.to_owned(), total.parse()?);
            }
            fs::remove_file(file.path())?;
        }
        Ok(threads)
    }

    fn dumps(&self) -> PathBuf {
        self.0.path().join("dumps")
    }
}

/// Sends a command to callgrind, and waits until it is done.
fn tell(pid: u32, command: &[&str]) {
    run(Command::new("vgdb")
        .arg(format!("--pid={pid}"))
        .args(command));
}
