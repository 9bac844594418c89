//! Generates load, and verifies it by the service's execution count.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use testkit::process::cpu_time;
use testkit::{Client, H1, H2, Protocol, Request, Response, all_at_once};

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
    /// Requests per second.
    pub rate: f64,
    /// Latency, in microseconds.
    pub p50: f64,
    pub p99: f64,
    /// Processor time per request, in microseconds.
    pub cpu: f64,
}

const EXECUTED_KEYS: u32 = 64;

/// The result of one request.
#[derive(Debug, Clone, Copy)]
pub struct Shot {
    pub took: Duration,
    /// `None` if the connection failed.
    pub status: Option<u16>,
}

/// Connects clients. On HTTP/2 they share a connection.
pub async fn connect(port: u16, protocol: Protocol, count: u32) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(match clients.first() {
            Some(Client::Http2(connection)) => Client::Http2(H2::clone(connection)),
            _ => Client::connect(([127, 0, 0, 1], port).into(), protocol).await,
        });
    }
    clients
}

/// Runs the clients in a closed loop for `time`, and waits for their last responses.
pub async fn shoot(
    clients: &mut Vec<Client>,
    time: Duration,
    request: impl Fn() -> Request + Clone + Send + 'static,
) -> Fallible<Vec<Shot>> {
    let mut tasks = Vec::new();
    for mut client in clients.drain(..) {
        let request = request.clone();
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
            (client, shots)
        }));
    }
    let mut shots = Vec::new();
    for task in all_at_once(tasks).await {
        let (client, own) = task?;
        clients.push(client);
        shots.extend(own);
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
        let before = self.counter.read()?;
        for key in &keys {
            let answer = send(self.port, &self.request(key, body))?;
            let is_marked = self.replay_mark.is_none_or(|mark| answer.header(mark) == Some("true"));
            if answer.status != 200 || answer.body.len() != upstream::ANSWER || !is_marked {
                return Err(format!("{}: no replay, but {answer:?}", self.name).into());
            }
        }
        let ran = self.counter.read()? - before;
        if ran == 0 {
            Ok(())
        } else {
            Err(format!("{}: {ran} of {EXECUTED_KEYS} replays executed", self.name).into())
        }
    }

    /// Runs the load without a pause.
    pub fn run(&self, setting: Setting, time: Duration) -> Fallible<()> {
        Load::connect(self, setting).run(time)
    }
}

/// The open connections to a subject, and the sums of its turns since the last sample.
pub struct Load<'a> {
    subject: &'a Subject,
    clients: Vec<Client>,
    /// It has no key.
    request: Arc<Request>,
    body: usize,
    shots: Vec<Shot>,
    time: Duration,
    cpu: Duration,
}

impl<'a> Load<'a> {
    pub fn connect(subject: &'a Subject, setting: Setting) -> Self {
        let clients = wait(connect(subject.port, setting.protocol, setting.connections));
        let request = Arc::new(match subject.method {
            "GET" => Request::get(&subject.path),
            _ => subject.request("", setting.body).without("idempotency-key"),
        });
        let (shots, time, cpu) = Default::default();
        Self { subject, clients, request, body: setting.body, shots, time, cpu }
    }

    /// Runs one turn, and checks how often the service ran.
    pub fn run(&mut self, time: Duration) -> Fallible<()> {
        static SENT: AtomicU64 = AtomicU64::new(0);
        let Subject { name, counter, processes, expected, .. } = self.subject;
        let (request, keys, body) = (Arc::clone(&self.request), self.subject.keys, self.body);
        let next = move || {
            let (request, number) = (Request::clone(&request), SENT.fetch_add(1, Ordering::Relaxed));
            match keys {
                _ if request.method == "GET" => request,
                Keys::New => request.key(format!("new-{number:024}")),
                Keys::Absent => request.header("x-order", format!("new-{number:024}")),
                Keys::Executed => {
                    request.key(format!("executed-{body}-{}", number % u64::from(EXECUTED_KEYS)))
                }
            }
        };
        let spent = || -> Duration { processes.iter().map(|id| cpu_time(*id)).sum() };
        let (executed_before, cpu_before, start) = (counter.read()?, spent(), Instant::now());
        let shots = wait(shoot(&mut self.clients, time, next))?;
        self.time += start.elapsed();
        self.cpu += spent().saturating_sub(cpu_before);
        let (sent, executed) = (shots.len() as u64, counter.read()? - executed_before);
        let failed = shots.iter().filter(|shot| shot.status != Some(200)).count();
        if failed > 0 || executed != if *expected == Expected::Executions { sent } else { 0 } {
            return Err(format!("{name}: of {sent} requests, {executed} ran and {failed} failed").into());
        }
        self.shots.extend(shots);
        Ok(())
    }

    /// Sums up the turns since the last call.
    pub fn take_sample(&mut self) -> Sample {
        let mut shots = std::mem::take(&mut self.shots);
        shots.sort_by_key(|shot| shot.took);
        let requests = shots.len() as f64;
        Sample {
            rate: requests / std::mem::take(&mut self.time).as_secs_f64(),
            p50: percentile(&shots, 50),
            p99: percentile(&shots, 99),
            cpu: std::mem::take(&mut self.cpu).as_secs_f64() * 1e6 / requests,
        }
    }
}
