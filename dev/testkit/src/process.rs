//! Manages child processes that cannot outlive this process.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{LazyLock, mpsc};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::wait::{PATIENCE, PAUSE, START_PATIENCE, poll_until};

/// The variable that names the user's state folder. Each process gets a new, empty one. So a test
/// whose commands must share their state sets this variable itself.
pub const STATE_HOME: &str = "XDG_STATE_HOME";
/// With this variable, a command never gets its default file from the test kit.
pub const WITHOUT_DEFAULT_FILE: &str = "TEST_WITHOUT_DEFAULT_FILE";
const LOG_TAIL: usize = 60;

/// A child process, killed on drop or when this process dies.
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    told_to_end: bool,
    _state: TempDir,
}

/// Gives the command a state folder of its own, unless the test has chosen one.
pub(crate) fn give_private_state(command: &mut Command) -> TempDir {
    let folder = tempfile::tempdir().expect("a temporary folder");
    if !command.get_envs().any(|(name, _)| name == STATE_HOME) {
        command.env(STATE_HOME, folder.path());
    }
    #[cfg(feature = "sql")]
    create_default_file(command);
    folder
}

/// `run` creates no default file in memory or in a container's own file system, where the folder of a
/// test may be. It opens one that exists.
#[cfg(feature = "sql")]
fn create_default_file(command: &Command) -> Option<()> {
    use idempotency_sql_store::{Location, Purpose, volatility};

    let variable = |wanted: &str| command.get_envs().find(|(name, _)| *name == wanted)?.1;
    let line = Vec::from_iter(
        command
            .get_args()
            .map(|argument| argument.to_string_lossy()),
    )
    .join(" ");
    let (_, upstream) = line.strip_prefix("run ")?.split_once("--upstream")?;
    let port = upstream
        .trim_start()
        .split(' ')
        .next()?
        .rsplit(':')
        .next()?
        .parse::<u16>()
        .ok()?;
    if line.contains("--store ")
        || line.contains("--store=")
        || variable(WITHOUT_DEFAULT_FILE).is_some()
    {
        return None;
    }

    volatility(&std::env::temp_dir())?;
    let folder = PathBuf::from(variable(STATE_HOME)?).join("idempotency");
    let file = folder.join(format!("records_127.0.0.1_{port}.db"));
    if !file.exists() && std::fs::create_dir_all(&folder).is_ok() {
        let opened = Location::File(file).serve(Purpose::Run, None).ok()?;
        let closing = opened.engine.closing(PATIENCE);
        drop((opened, closing));
    }
    Some(())
}

impl Process {
    /// Starts `command` with its output appended to the file `log`. Panics if there is no such
    /// program.
    pub fn start(mut command: Command, log: impl Into<PathBuf>) -> Process {
        let (name, log) = (name_of(&command), log.into());
        let output = File::options().create(true).append(true).open(&log);
        let output = output.unwrap_or_else(|error| panic!("{}: {error}", log.display()));
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("the log"))
            .stderr(output)
            // Ctrl-C goes to the whole foreground group, and this process ends its children itself.
            .process_group(0);
        let state = give_private_state(&mut command);
        let child = spawn(command).unwrap_or_else(|error| {
            panic!("{name}: {error}; if it is missing: `apt-get install {name}`")
        });
        Process {
            name,
            child,
            log,
            told_to_end: false,
            _state: state,
        }
    }

    /// Starts a server and waits until it listens at `addr`. Fails with the log's tail on exit or
    /// timeout.
    pub async fn serving(
        command: Command,
        log: impl Into<PathBuf>,
        addr: SocketAddr,
    ) -> Result<Process, String> {
        let log = log.into();
        blocking(move || {
            let mut process = Process::start(command, log);
            process
                .wait_ready(|| TcpStream::connect(addr).is_ok())
                .map(|()| process)
        })
        .await
    }

    /// Blocks until `is_ready`. Fails with the log's tail on exit or timeout.
    pub fn wait_ready(&mut self, mut is_ready: impl FnMut() -> bool) -> Result<(), String> {
        let end = Instant::now() + START_PATIENCE;
        while !is_ready() {
            let status = self.exited();
            if status.is_some() || Instant::now() > end {
                self.told_to_end = true;
                let why =
                    status.map_or_else(|| "still running".to_owned(), |status| status.to_string());
                return Err(format!(
                    "{} does not serve ({why}):\n{}",
                    self.name,
                    self.log_tail()
                ));
            }
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The ids of its children, whichever of its threads started them.
    pub fn children(&self) -> Vec<u32> {
        let mut children = Vec::new();
        let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", self.pid())) else {
            return children;
        };

        for thread in threads.flatten() {
            let list = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            for pid in list.split_whitespace() {
                children.push(pid.parse().expect("a pid"));
            }
        }
        children
    }

    /// Returns the exit status, if any.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("waiting for the child")
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self) {
        self.told_to_end = true;
        if self.exited().is_none() {
            self.signal(libc::SIGTERM);
        }
    }

    /// Sends SIGSTOP. Connections stay open.
    pub fn pause(&self) {
        self.signal(libc::SIGSTOP);
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(libc::SIGCONT);
    }

    /// Sends SIGHUP, as a terminal does when it closes.
    pub fn hang_up(&mut self) {
        self.told_to_end = true;
        self.signal(libc::SIGHUP);
    }

    /// Signals it with all that it has started, as a key of a terminal does. They may all have
    /// ended.
    pub fn signal_group(&self, signal: i32) {
        // SAFETY: the group is that of our child, and its id is not reused while it has members.
        unsafe { libc::kill(-self.pid().cast_signed(), signal) };
    }

    /// Signals each of its children, and returns their ids. They may have ended.
    pub fn signal_children(&self, signal: i32) -> Vec<u32> {
        let children = self.children();
        for child in &children {
            // SAFETY: it is a system call without a pointer.
            unsafe { libc::kill(child.cast_signed(), signal) };
        }
        children
    }

    pub fn signal(&self, signal: i32) {
        // SAFETY: the child has not been reaped, so its pid is still valid.
        assert_eq!(
            unsafe { libc::kill(self.pid().cast_signed(), signal) },
            0,
            "{}",
            self.name
        );
    }

    /// Sends SIGKILL and waits. Returns the exit status if the process had ended by itself. A crash
    /// that is under way counts: its signal shows in the status even if the kill comes before the
    /// end.
    pub fn kill(&mut self) -> Option<String> {
        // It may have ended already.
        let _ = self.child.kill();
        let status = self.child.wait().ok()?;
        if std::mem::replace(&mut self.told_to_end, true) {
            return None;
        }
        match status.signal() {
            Some(libc::SIGKILL) => None,
            Some(signal) => Some(format!("{} died of signal {signal}", self.name)),
            None => Some(format!("{} ended by itself: {status}", self.name)),
        }
    }

    /// The last lines of its log. It can't panic, because a drop calls it when the log's folder may
    /// be gone.
    pub fn log_tail(&self) -> String {
        tail(&self.read_log().unwrap_or_default())
    }

    /// Standard output and standard error.
    pub fn output(&self) -> String {
        self.read_log()
            .unwrap_or_else(|error| panic!("{}: {error}", self.log.display()))
    }

    fn read_log(&self) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(&self.log)?).into_owned())
    }

    /// The lines that a command with `--json` has printed.
    pub fn objects(&self) -> Vec<Value> {
        self.output()
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }

    pub fn events(&self, name: &str) -> Vec<Value> {
        let mut objects = self.objects();
        objects.retain(|object| object["event"] == name);
        objects
    }

    pub async fn wait_object(&self, what: &str, is_it: impl Fn(&Value) -> bool) -> Value {
        poll_until(PATIENCE, what, async || {
            self.objects().into_iter().find(&is_it)
        })
        .await
    }

    pub async fn wait_event(&self, name: &str) -> Value {
        self.wait_object(name, |object| object["event"] == name)
            .await
    }

    /// Waits for its end; `None` if a signal ended it.
    pub async fn exit_code(&mut self) -> Option<i32> {
        poll_until(PATIENCE, "the command ends", async || self.exited())
            .await
            .code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let death = self.kill();
        let log = self.log_tail();
        if std::thread::panicking() && !log.is_empty() {
            let death = death.unwrap_or_else(|| format!("{} ran", self.name));
            eprintln!("---- {death}; the end of its log\n{log}\n----");
        }
    }
}

pub(crate) fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL)..].join("\n")
}

fn name_of(command: &Command) -> String {
    Path::new(command.get_program())
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

/// Undoes `nohup`, which the command would inherit from the tests.
pub fn heed_hangups(command: &mut Command) {
    // SAFETY: `signal` may be called between fork and exec.
    unsafe {
        command.pre_exec(|| {
            libc::signal(libc::SIGHUP, libc::SIG_DFL);
            Ok(())
        });
    }
}

/// Runs a command and returns its output. Panics with the output on failure.
pub fn run(command: &mut Command) -> String {
    let name = name_of(command);
    let output = command.output().unwrap_or_else(|error| {
        panic!("{name}: {error}; if it is missing: `apt-get install {name}`")
    });
    let (out, err) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(
        output.status.success(),
        "{command:?}: {}\n{out}\n{err}",
        output.status
    );
    out.into_owned()
}

/// Returns a process's CPU time, including exited threads.
pub fn cpu_time(pid: u32) -> Duration {
    let (mut clock, mut time) = (
        0,
        libc::timespec {
            tv_sec: 0,
            tv_nsec: 0,
        },
    );
    // SAFETY: both pointers are valid for the calls.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid.cast_signed(), &mut clock) == 0
            && libc::clock_gettime(clock, &mut time) == 0
    };
    assert!(is_read, "process {pid} does not run");
    Duration::from_secs(time.tv_sec.unsigned_abs())
        + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}

/// Resident memory of a process, in bytes.
pub fn resident_bytes(pid: u32) -> u64 {
    memory_status(pid, "VmRSS:")
}

/// The most resident memory that a process has had, in bytes.
pub fn peak_resident_bytes(pid: u32) -> u64 {
    memory_status(pid, "VmHWM:")
}

/// Raises the soft limit of open files for this process and its later children. Panics if the hard
/// limit is lower.
pub fn allow_open_files(count: u64) {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the pointer is valid for the call.
    assert_eq!(
        unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) },
        0
    );
    assert!(
        limit.rlim_max >= count,
        "{count} open files are needed, and `ulimit -Hn` is {}",
        limit.rlim_max
    );
    limit.rlim_cur = limit.rlim_cur.max(count);
    // SAFETY: the pointer is valid for the call.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) }, 0);
}

fn memory_status(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .expect(field);
    let kib: u64 = line
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .expect("a size in kB");
    kib * 1024
}

/// Runs `work` on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

type Order = (Command, mpsc::Sender<io::Result<Child>>);

/// Forks on one thread that lives as long as the process: the death signal of a child is sent when
/// the thread that forked it ends, and the threads of tests end early.
fn spawn(command: Command) -> io::Result<Child> {
    static SPAWNER: LazyLock<mpsc::Sender<Order>> = LazyLock::new(|| {
        let (orders, inbox) = mpsc::channel::<Order>();
        let parent = std::process::id();
        std::thread::spawn(move || {
            for (mut command, reply) in inbox {
                // SAFETY: only async-signal-safe calls between fork and exec.
                unsafe { command.pre_exec(move || die_with(parent)) };
                let _ = reply.send(command.spawn());
            }
        });
        orders
    });
    let (reply, answer) = mpsc::channel();
    SPAWNER.send((command, reply)).expect("the spawner thread");
    answer.recv().expect("the spawner thread")
}

fn die_with(parent: u32) -> io::Result<()> {
    // SAFETY: plain system calls.
    unsafe {
        if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
            return Err(io::Error::last_os_error());
        }
        if u32::try_from(libc::getppid()) != Ok(parent) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
    }
    Ok(())
}
