//! Generates load with wrk or with built-in clients, and verifies it by the service's execution count.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use testkit::process::cpu_time;
use testkit::{Client, H1, H2, Protocol, Request, Response, all_at_once, wait_until};

use crate::{Fallible, RUNTIME, upstream, wait};

/// The conditions under which all subjects are measured.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    pub workers: u32,
    /// On HTTP/2, the number of streams on one connection.
    pub connections: u32,
    pub body: usize,
    pub protocol: Protocol,
}

impl Setting {
    /// A typical workload.
    pub const USUAL: Self = Self { workers: 1, connections: 32, body: 200, protocol: Protocol::Http1 };
}

/// Which keys a load uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// A new key per request.
    New,
    /// A fixed set of 64 already executed keys.
    Executed,
    /// No key.
    Absent,
}

/// The kind of request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    Text,
    /// Repeats `item` to fill the body, replacing each `#` with a number.
    Items {
        media_type: &'static str,
        begin: &'static str,
        item: &'static str,
        end: &'static str,
    },
}

impl Content {
    const fn media_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain",
            Self::Items { media_type, .. } => media_type,
        }
    }

    /// Builds a body of at most `size` bytes.
    fn body(self, size: usize) -> String {
        let Self::Items { begin, item, end, .. } = self else { return "x".repeat(size) };
        let mut body = begin.to_owned();
        let mut random = fastrand::Rng::with_seed(7);
        while body.len() + 2 * item.len() < size {
            for part in item.split_inclusive('#') {
                body += part.trim_end_matches('#');
                if part.ends_with('#') {
                    body += &random.u16(..).to_string();
                }
            }
        }
        body + end
    }
}

/// The required result of a load. Any other result invalidates the measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// The service runs once for each request.
    Executions,
    /// The service does not run.
    NoExecutions,
}

/// The source of the service's execution count.
#[derive(Debug, Clone, Copy)]
pub enum Counter {
    /// The built-in upstream.
    Upstream,
    /// An external service that serves `/count` on this port.
    Own(u16),
}

impl Counter {
    pub fn read(self) -> Fallible<u64> {
        match self {
            Self::Upstream => Ok(upstream::executed()),
            Self::Own(port) => Ok(send(port, &Request::get("/count"))?.text().trim().parse()?),
        }
    }

    /// Returns the count after pending requests have arrived.
    fn settled(self) -> Fallible<u64> {
        let mut last = (self.read()?, Instant::now());
        wait_until(Duration::from_secs(30), "the service's count settles", || {
            let count = match self.read() {
                Ok(count) => count,
                Err(error) => return Some(Err(error)),
            };
            if count != last.0 {
                last = (count, Instant::now());
            }
            (last.1.elapsed() > Duration::from_millis(100)).then_some(Ok(count))
        })
    }
}

/// A benchmark target.
#[derive(Debug, Clone)]
pub struct Subject {
    pub name: String,
    /// The name of the baseline subject.
    pub against: String,
    pub port: u16,
    pub path: String,
    /// A GET has neither key nor body.
    pub method: &'static str,
    pub keys: Keys,
    pub expected: Expected,
    pub counter: Counter,
    /// Extra request headers, each with its line ending.
    pub headers: String,
    pub content: Content,
    /// The header that is `true` in a replay, if the peer sets one.
    pub replay_mark: Option<&'static str>,
    /// The processes whose CPU time is measured.
    pub processes: Vec<u32>,
}

/// The result of one run.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    pub requests: f64,
    /// Requests per second.
    pub rate: f64,
    /// Latency, in microseconds.
    pub p50: f64,
    pub p99: f64,
    /// Processor time per request, in microseconds.
    pub cpu: f64,
}

const EXECUTED_KEYS: u32 = 64;

/// Client-side statistics.
struct Seen {
    requests: f64,
    micros: f64,
    p50: f64,
    p99: f64,
    broken: f64,
    refused: f64,
}

/// The result of one request.
#[derive(Debug, Clone, Copy)]
pub struct Shot {
    pub took: Duration,
    /// `None` if the connection failed.
    pub status: Option<u16>,
}

/// Runs `clients` closed-loop clients for `time`. On HTTP/2 they share a connection.
pub async fn shoot(
    port: u16,
    protocol: Protocol,
    clients: u32,
    time: Duration,
    request: impl Fn() -> Request + Clone + Send + 'static,
) -> Fallible<Vec<Shot>> {
    let addr = ([127, 0, 0, 1], port).into();
    let shared = if protocol == Protocol::Http2 { Some(H2::connect(addr).await) } else { None };
    let shared = shared.transpose().map_err(|error| format!("port {port}: {error:?}"))?;
    let mut tasks = Vec::new();
    for _ in 0..clients {
        let request = request.clone();
        let mut client = match &shared {
            Some(connection) => Client::Http2(connection.clone()),
            None => Client::connect(addr, protocol).await,
        };
        tasks.push(RUNTIME.spawn(async move {
            let (end, mut shots) = (Instant::now() + time, Vec::new());
            while Instant::now() < end {
                let (request, start) = (request(), Instant::now());
                let status = client.send(&request).await.ok().map(|answer| answer.status);
                shots.push(Shot { took: start.elapsed(), status });
                if status.is_none() {
                    break;
                }
            }
            shots
        }));
    }
    let mut shots = Vec::new();
    for task in all_at_once(tasks).await {
        shots.extend(task?);
    }
    shots.sort_by_key(|shot| shot.took);
    Ok(shots)
}

/// Returns a latency percentile in microseconds. `shots` must be sorted.
pub fn percentile(shots: &[Shot], percent: usize) -> f64 {
    shots.get(shots.len() * percent / 100).map_or(f64::NAN, |shot| shot.took.as_secs_f64() * 1e6)
}

/// Sends a single request without a timeout.
pub fn send(port: u16, request: &Request) -> Fallible<Response> {
    let send = async { H1::connect(([127, 0, 0, 1], port).into()).await?.send(request).await };
    wait(send).map_err(|error| format!("port {port}: {error:?}").into())
}

/// Builds each request out of parts that are made once.
const SCRIPT: &str = r#"
function init(args)
  head = "POST @PATH HTTP/1.1\r\nhost: api.example.com\r\nx-account-id: alice\r\ncontent-type: @TYPE\r\n@HEADERS" ..
    "content-length: @BODY\r\n@NAME: @PREFIX"
  get = "GET @PATH HTTP/1.1\r\nhost: api.example.com\r\nx-account-id: alice\r\n\r\n"
  tail = "\r\n\r\n" .. io.open("@FILE"):read("*a")
  count = 0
end
function request()
  if "@METHOD" == "GET" then return get end
  count = count + 1
  return head .. @KEY .. tail
end
function done(summary, latency, requests)
  local e = summary.errors
  io.write(string.format("RESULT %d %d %d %d %d %d\n", summary.requests, summary.duration, latency:percentile(50),
    latency:percentile(99), e.connect + e.read + e.write + e.timeout, e.status))
end
"#;

impl Subject {
    /// A request as the load sends it.
    pub fn request(&self, key: &str, body: usize) -> Request {
        let request = Request::post(&self.path).header("content-type", self.content.media_type()).key(key);
        let own = self.headers.lines().filter_map(|line| line.split_once(": "));
        own.fold(request, |request, (name, value)| request.header(name, value)).body(self.content.body(body))
    }

    /// Checks that the keys of [`Keys::Executed`] are replayed.
    pub fn prepare(&self, body: usize) -> Fallible<()> {
        if self.keys != Keys::Executed {
            return Ok(());
        }
        let keys: Vec<String> =
            (0..EXECUTED_KEYS).map(|number| format!("executed-{body}-{number}")).collect();
        for key in &keys {
            send(self.port, &self.request(key, body))?;
        }
        let before = self.counter.settled()?;
        for key in &keys {
            let answer = send(self.port, &self.request(key, body))?;
            let is_marked = self.replay_mark.is_none_or(|mark| answer.header(mark) == Some("true"));
            if answer.status != 200 || answer.body.len() != upstream::ANSWER || !is_marked {
                return Err(format!("{}: no replay, but {answer:?}", self.name).into());
            }
        }
        let ran = self.counter.settled()? - before;
        if ran == 0 {
            Ok(())
        } else {
            Err(format!("{}: {ran} of {EXECUTED_KEYS} replays executed", self.name).into())
        }
    }

    /// Runs the load for whole seconds and validates the result.
    pub fn run(&self, setting: Setting, time: Duration) -> Fallible<Sample> {
        let spent = || -> Duration { self.processes.iter().map(|id| cpu_time(*id)).sum() };
        let (executed_before, cpu_before) = (self.counter.settled()?, spent());
        let seen = match setting.protocol {
            Protocol::Http1 => self.run_wrk(setting, time)?,
            Protocol::Http2 => self.run_http2(setting, time)?,
        };
        let cpu = spent().saturating_sub(cpu_before);
        let executed = self.counter.settled()? - executed_before;
        let Seen { requests, micros, p50, p99, broken, refused } = seen;
        let most = requests + f64::from(setting.connections);
        #[allow(clippy::cast_precision_loss, reason = "counts of some seconds")]
        let executed = executed as f64;
        let as_expected = match self.expected {
            // Requests in flight when wrk stops are executed, but wrk does not count them.
            Expected::Executions => refused == 0.0 && executed >= requests && executed <= most,
            Expected::NoExecutions => refused == 0.0 && executed == 0.0,
        };
        if requests == 0.0 || broken > 0.0 || !as_expected {
            return Err(format!(
                "{}: {:?} expected of {requests} requests, but the service ran {executed} times, {refused} were refused, {broken} broke",
                self.name, self.expected
            )
            .into());
        }
        Ok(Sample {
            requests,
            rate: requests * 1e6 / micros,
            p50,
            p99,
            cpu: cpu.as_secs_f64() * 1e6 / requests,
        })
    }

    fn run_wrk(&self, setting: Setting, time: Duration) -> Fallible<Seen> {
        let (prefix, key) = match self.keys {
            Keys::New | Keys::Absent => (unique_prefix()?, "count"),
            Keys::Executed => (format!("executed-{}-", setting.body), "(count % 64)"),
        };
        let (body, content) = (tempfile::NamedTempFile::new()?, self.content.body(setting.body));
        fs::write(body.path(), &content)?;
        let script = SCRIPT
            .replace("@FILE", &body.path().display().to_string())
            .replace("@TYPE", self.content.media_type())
            .replace("@BODY", &content.len().to_string())
            .replace("@NAME", if self.keys == Keys::Absent { "x-order" } else { "idempotency-key" })
            .replace("@PREFIX", &prefix)
            .replace("@KEY", key)
            .replace("@PATH", &self.path)
            .replace("@METHOD", self.method)
            .replace("@HEADERS", &self.headers.replace('\n', "\\n").replace('\r', "\\r"));
        let file = tempfile::Builder::new().suffix(".lua").tempfile()?;
        fs::write(file.path(), script)?;
        let output = Command::new("wrk")
            .args(["-t", "1", "-c", &setting.connections.to_string()])
            .args(["-d", &format!("{}s", time.as_secs()), "--timeout", "20s", "-s"])
            .arg(file.path())
            .arg(format!("http://127.0.0.1:{}{}", self.port, self.path))
            .output()
            .map_err(|error| format!("wrk: {error} (`apt-get install wrk`)"))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let result = text.lines().find_map(|line| line.strip_prefix("RESULT "));
        let numbers: Vec<f64> =
            result.unwrap_or_default().split(' ').filter_map(|part| part.parse().ok()).collect();
        let [requests, micros, p50, p99, broken, refused] = *numbers.as_slice() else {
            return Err(format!("{}: wrk printed\n{text}", self.name).into());
        };
        Ok(Seen { requests, micros, p50, p99, broken, refused })
    }

    /// Runs an HTTP/2 load with new keys.
    fn run_http2(&self, setting: Setting, time: Duration) -> Fallible<Seen> {
        let (prefix, count) = (unique_prefix()?, Arc::new(AtomicU64::new(0)));
        let request = self.request("", setting.body).without("idempotency-key");
        let next = move || request.clone().key(format!("{prefix}{}", count.fetch_add(1, Ordering::Relaxed)));
        let start = Instant::now();
        let shots = wait(shoot(self.port, setting.protocol, setting.connections, time, next))?;
        let count = |which: fn(&Shot) -> bool| -> Fallible<f64> {
            Ok(u32::try_from(shots.iter().filter(|shot| which(shot)).count())?.into())
        };
        Ok(Seen {
            requests: count(|_| true)?,
            micros: start.elapsed().as_secs_f64() * 1e6,
            p50: percentile(&shots, 50),
            p99: percentile(&shots, 99),
            broken: count(|shot| shot.status.is_none())?,
            refused: count(|shot| shot.status.is_some_and(|status| status != 200))?,
        })
    }
}

/// Returns a key prefix unique to this load.
fn unique_prefix() -> Fallible<String> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(format!("new-{}-", now.as_nanos()))
}
