//! Generates load, and verifies it by the service's execution count.

mod content;
mod meter;
pub mod paced;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use testkit::{Client, H1, H2, Protocol, Request, Response, all_at_once, unique_key};

pub use self::content::Content;
pub use self::meter::{Meter, Sample, Server, Shot, percentile};
use crate::{Fallible, RUNTIME, upstream, wait};

/// The conditions under which all subjects are measured.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    pub workers: u32,
    /// On HTTP/2, the number of streams on one connection.
    pub connections: u32,
    pub body: usize,
    pub protocol: Protocol,
    /// Arrivals per second. Without it, each connection sends as soon as it has its response.
    pub rate: Option<u32>,
}

impl Setting {
    /// A typical workload.
    pub const USUAL: Self = Self {
        workers: 1,
        connections: 32,
        body: 200,
        protocol: Protocol::Http1,
        rate: None,
    };
}

/// How long a turn lasts.
#[derive(Debug, Clone, Copy)]
pub enum Length {
    Time(Duration),
    /// Each connection sends this many requests, each as soon as it has the last response.
    Requests(usize),
}

impl From<Duration> for Length {
    fn from(time: Duration) -> Self {
        Self::Time(time)
    }
}

impl Length {
    fn is_over(self, start: Instant, sent: usize) -> bool {
        match self {
            Self::Time(time) => start.elapsed() >= time,
            Self::Requests(count) => sent >= count,
        }
    }
}

/// Which keys a load uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// A new key per request.
    New,
    /// A new UUID per request.
    Random,
    /// A fixed set of 64 already executed keys.
    Executed,
    /// No key.
    Absent,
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
    /// Further processes, whose CPU time is reported separately.
    pub servers: Vec<Server>,
}

const EXECUTED_KEYS: u32 = 64;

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

/// Runs the clients in a closed loop, and waits for their last responses.
pub async fn shoot(
    clients: &mut Vec<Client>,
    length: impl Into<Length>,
    request: impl Fn() -> Request + Clone + Send + 'static,
) -> Fallible<Vec<Shot>> {
    let length = length.into();
    let mut tasks = Vec::new();
    for mut client in clients.drain(..) {
        let request = request.clone();
        tasks.push(RUNTIME.spawn(async move {
            let (begun, mut shots) = (Instant::now(), Vec::new());
            while !length.is_over(begun, shots.len()) {
                let (request, start) = (request(), Instant::now());
                let status = client.send(&request).await.ok().map(|answer| answer.status);
                shots.push(Shot {
                    took: start.elapsed(),
                    status,
                });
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

/// Sends a single request without a timeout.
pub fn send(port: u16, request: &Request) -> Fallible<Response> {
    let send = async {
        H1::connect(([127, 0, 0, 1], port).into())
            .await?
            .send(request)
            .await
    };
    wait(send).map_err(|error| format!("port {port}: {error:?}").into())
}

impl Subject {
    /// A request as the load sends it.
    pub fn request(&self, key: &str, body: usize) -> Request {
        let mut request = Request::post(&self.path)
            .header("content-type", self.content.media_type())
            .key(key);
        if self.content == Content::Grpc {
            request = request.header("te", "trailers").no_content_length();
        }
        let own = self
            .headers
            .lines()
            .filter_map(|line| line.split_once(": "));
        own.fold(request, |request, (name, value)| {
            request.header(name, value)
        })
        .body(self.content.body(body))
    }

    /// Checks that the keys of [`Keys::Executed`] are replayed.
    pub fn prepare(&self, body: usize) -> Fallible<()> {
        if self.keys != Keys::Executed {
            return Ok(());
        }

        let keys: Vec<String> = (0..EXECUTED_KEYS)
            .map(|number| format!("executed-{body}-{number}"))
            .collect();
        for key in &keys {
            send(self.port, &self.request(key, body))?;
        }

        let before = self.counter.read()?;
        for key in &keys {
            let answer = send(self.port, &self.request(key, body))?;
            let is_marked = self
                .replay_mark
                .is_none_or(|mark| answer.header(mark) == Some("true"));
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
    pub fn run(&self, setting: Setting, length: impl Into<Length>) -> Fallible<()> {
        Load::connect(self, setting).run(length)
    }
}

/// The open connections to a subject, and the sums of its turns since the last sample.
pub struct Load<'a> {
    subject: &'a Subject,
    clients: Vec<Client>,
    /// It has no key.
    request: Arc<Request>,
    body: usize,
    rate: Option<u32>,
    meter: Meter,
}

impl<'a> Load<'a> {
    pub fn connect(subject: &'a Subject, setting: Setting) -> Self {
        let clients = wait(connect(subject.port, setting.protocol, setting.connections));
        let request = Arc::new(match subject.method {
            "GET" => Request::get(&subject.path),
            _ => subject.request("", setting.body).without("idempotency-key"),
        });
        let meter = Meter::new(&subject.processes, &subject.servers);
        Self {
            subject,
            clients,
            request,
            body: setting.body,
            rate: setting.rate,
            meter,
        }
    }

    /// Runs one turn, and checks how often the service ran.
    pub fn run(&mut self, length: impl Into<Length>) -> Fallible<()> {
        static SENT: AtomicU64 = AtomicU64::new(0);
        let Subject {
            name,
            counter,
            expected,
            ..
        } = self.subject;

        let (request, keys, body) = (Arc::clone(&self.request), self.subject.keys, self.body);
        let next = move || {
            let request = Request::clone(&request);
            let number = SENT.fetch_add(1, Ordering::Relaxed);
            match keys {
                _ if request.method == "GET" => request,
                Keys::New => request.key(format!("new-{number:024}")),
                Keys::Random => request.key(unique_key()),
                Keys::Absent => request.header("x-order", format!("new-{number:024}")),
                Keys::Executed => request.key(format!(
                    "executed-{body}-{}",
                    number % u64::from(EXECUTED_KEYS)
                )),
            }
        };

        let executed_before = counter.read()?;
        let shots = self.meter.measure(|| match (self.rate, length.into()) {
            (Some(rate), Length::Time(time)) => paced::shoot(&mut self.clients, time, rate, next),
            (_, length) => wait(shoot(&mut self.clients, length, next)),
        })?;
        let (sent, executed) = (shots.len() as u64, counter.read()? - executed_before);

        let failed = shots.iter().filter(|shot| shot.status != Some(200)).count();
        let expected_executions = match expected {
            Expected::Executions => sent,
            Expected::NoExecutions => 0,
        };
        if failed > 0 || executed != expected_executions {
            return Err(
                format!("{name}: of {sent} requests, {executed} ran and {failed} failed").into(),
            );
        }
        Ok(())
    }

    /// Sums up the turns since the last call.
    pub fn take_sample(&mut self) -> Sample {
        self.meter.take_sample()
    }
}
