//! The clients: they send payments, record each response, and report what went wrong as findings.
//!
//! Any finding fails the test at its end. The clients and the service record each try in the
//! ledger, for the audit.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use testkit::client::{CLIENT_TIMEOUT, h1};
use testkit::storm::history::{Got, KeyHistory, Rule, Try};
use testkit::storm::ledger::{Ledger, TRY_HEADER};
use testkit::storm::payment::received;
use testkit::*;
use tokio::task::JoinHandle;

use super::service::Payment;

/// After this time Envoy closes the connections of a replaced listener.
pub const DRAIN_TIME: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The Envoy of every try in the ledger. None dies, so the audit need not tell them apart.
const ANY_ENVOY: usize = 0;
/// The ledger's numbers for the two bodies of a key.
const OWN_BODY: u8 = 0;
const OTHER_BODY: u8 = 1;

/// What a client makes of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Ran,
    Replayed,
    InFlight,
    StoreUnavailable,
    /// A limit of the filter had no room.
    QuotaError,
    NotKept,
    Failed,
    Mismatch,
    MissingKey,
    BodyTimeout,
    /// The drain time of its listener ended.
    Drained,
    /// Anything else. It is among the findings.
    Wrong,
}

impl Outcome {
    pub fn is_served(self) -> bool {
        matches!(self, Outcome::Ran | Outcome::Replayed)
    }

    pub fn asks_for_retry(self) -> bool {
        matches!(
            self,
            Outcome::InFlight | Outcome::StoreUnavailable | Outcome::QuotaError
        )
    }
}

/// How a request differs from its payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    None,
    OtherBody,
    NoKey,
    /// The body's last byte never comes.
    Unfinished,
}

/// Clones share one [`Log`].
#[derive(Clone, Default)]
pub struct Clients {
    log: Arc<Mutex<Log>>,
    pub ledger: Arc<Ledger>,
}

#[derive(Default)]
pub struct Log {
    pub payments: BTreeMap<String, Tries>,
    pub outcomes: BTreeMap<Outcome, usize>,
    /// For each kind of violation: how often it was seen, and the first example.
    pub findings: BTreeMap<&'static str, (usize, String)>,
    /// When each push began, and when it was complete.
    pub pushes: Vec<(Instant, Option<Instant>)>,
}

/// A payment, and the outcome of each request for it that had no flaw.
#[derive(Clone)]
pub struct Tries {
    pub payment: Payment,
    pub outcomes: Vec<Outcome>,
}

pub struct Connection {
    stream: H1,
    opened: Instant,
}

impl Connection {
    pub async fn to(envoy: SocketAddr) -> Connection {
        let opened = Instant::now();
        Connection {
            stream: H1::connect(envoy).await.expect("Envoy accepts connections"),
            opened,
        }
    }

    async fn write(&mut self, bytes: &[u8]) {
        // The read that follows reports a closed connection.
        let _ = self.stream.write_raw(bytes).await;
    }
}

/// Requests that are ready to be sent, each on an open connection of its own.
pub struct Burst(Vec<(Connection, Prepared)>);

/// A request's bytes, and its entry in the ledger.
struct Prepared {
    bytes: Vec<u8>,
    payment: Payment,
    flaw: Flaw,
    begun: Try,
}

impl Burst {
    pub async fn prepare(
        clients: &Clients,
        envoy: SocketAddr,
        requests: Vec<(Payment, Flaw)>,
    ) -> Burst {
        let mut prepared = Vec::new();
        for (payment, flaw) in requests {
            prepared.push((Connection::to(envoy).await, clients.prepare(payment, flaw)));
        }
        Burst(prepared)
    }

    /// Writes all requests before it reads any response.
    pub async fn send(mut self, clients: &Clients) -> Crowd {
        for (connection, request) in &mut self.0 {
            connection.write(&request.bytes).await;
        }
        let read = |(mut connection, request)| {
            let clients = clients.clone();
            tokio::spawn(async move { clients.receive(&mut connection, request).await })
        };
        Crowd(self.0.into_iter().map(read).collect())
    }
}

/// Clients that wait for their responses.
pub struct Crowd(Vec<JoinHandle<Outcome>>);

impl Crowd {
    pub fn finished(&self) -> usize {
        self.0.iter().filter(|client| client.is_finished()).count()
    }

    /// Returns how many clients had each outcome.
    pub async fn finish(self) -> BTreeMap<Outcome, usize> {
        let mut outcomes = BTreeMap::new();
        for client in self.0 {
            *outcomes.entry(client.await.expect("a client")).or_default() += 1;
        }
        outcomes
    }
}

impl Clients {
    pub fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap()
    }

    /// Empties the log and the ledger, so that the warm-up is not audited.
    pub fn forget(&self) {
        *self.log() = Log::default();
        self.ledger.keys().clear();
    }

    /// Counts a finding, and keeps the first example of its kind.
    pub fn report(&self, kind: &'static str, example: String) {
        self.log().findings.entry(kind).or_insert((0, example)).0 += 1;
    }

    /// Sends one request on a new connection.
    pub async fn pay(&self, envoy: SocketAddr, payment: &Payment) -> Outcome {
        self.pay_on(&mut Connection::to(envoy).await, payment).await
    }

    pub async fn pay_on(&self, connection: &mut Connection, payment: &Payment) -> Outcome {
        let request = self.prepare(payment.clone(), Flaw::None);
        connection.write(&request.bytes).await;
        self.receive(connection, request).await
    }

    /// Retries as the client guide says, until the deadline.
    pub async fn insist(&self, envoy: SocketAddr, payment: &Payment, deadline: Instant) -> Outcome {
        loop {
            let outcome = self.pay(envoy, payment).await;
            if !outcome.asks_for_retry() || Instant::now() > deadline {
                return outcome;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Starts a client for each payment, which insists for that long.
    pub fn start(&self, envoy: SocketAddr, payments: &[Payment], patience: Duration) -> Crowd {
        let deadline = Instant::now() + patience;
        let start = |payment: &Payment| {
            let (clients, payment) = (self.clone(), payment.clone());
            tokio::spawn(async move { clients.insist(envoy, &payment, deadline).await })
        };
        Crowd(payments.iter().map(start).collect())
    }

    /// Encodes a request, and enters its try in the ledger.
    fn prepare(&self, payment: Payment, flaw: Flaw) -> Prepared {
        // No Envoy dies, so the audit may allow no takeover.
        let history = KeyHistory::new(Rule::Retain);
        let key = payment.key.clone();
        self.ledger.keys().entry(key).or_insert(history);

        let body = match flaw {
            Flaw::OtherBody => OTHER_BODY,
            Flaw::None | Flaw::NoKey | Flaw::Unfinished => OWN_BODY,
        };
        let begun = self.ledger.begin_try(ANY_ENVOY, body);

        let request = payment.request().header(TRY_HEADER, begun.id.to_string());
        Prepared {
            bytes: encode(request, flaw),
            payment,
            flaw,
            begun,
        }
    }

    /// Reads the response to `request`, and enters it in the ledger and the log.
    async fn receive(&self, connection: &mut Connection, request: Prepared) -> Outcome {
        let Prepared {
            payment,
            flaw,
            begun,
            ..
        } = request;

        let response =
            tokio::time::timeout(CLIENT_TIMEOUT, connection.stream.read_response()).await;
        let response = response.unwrap_or(Err(ClientError::TimedOut));
        // A request without a key, or without its end, never asks for the key's record.
        if matches!(flaw, Flaw::None | Flaw::OtherBody) {
            let got = response.as_ref().map_or(Got::Lost, received);
            self.ledger.end_try(&payment.key, begun, got);
        }

        let outcome = match &response {
            Ok(response) => outcome_of(response, flaw),
            Err(ClientError::Closed(_) | ClientError::Truncated(..))
                if self.is_drained(connection) =>
            {
                Outcome::Drained
            }
            Err(_) => Outcome::Wrong,
        };
        if outcome == Outcome::Wrong {
            let seen = format!("{payment:?}, flaw {flaw:?}: {response:?}");
            self.report("a wrong response, or none", format!("{seen:.700}"));
        }
        if outcome == Outcome::Drained && flaw == Flaw::None {
            self.ledger.key(&payment.key, |it| it.interruptions += 1);
        }

        let mut log = self.log();
        *log.outcomes.entry(outcome).or_default() += 1;
        if flaw == Flaw::None {
            let first = || Tries {
                payment: payment.clone(),
                outcomes: Vec::new(),
            };
            log.payments
                .entry(payment.key.clone())
                .or_insert_with(first)
                .outcomes
                .push(outcome);
        }
        outcome
    }

    /// Whether a push explains that this connection was closed: it was opened before the push was
    /// complete, and the drain time is over.
    fn is_drained(&self, connection: &Connection) -> bool {
        self.log().pushes.iter().any(|(begin, end)| {
            begin.elapsed() >= DRAIN_TIME && end.is_none_or(|end| connection.opened < end)
        })
    }
}

fn encode(request: Request, flaw: Flaw) -> Vec<u8> {
    let mut bytes = h1::encode(&match flaw {
        Flaw::None | Flaw::Unfinished => request,
        Flaw::OtherBody => request.body("amount=2"),
        Flaw::NoKey => request.without("idempotency-key"),
    });
    if flaw == Flaw::Unfinished {
        bytes.pop();
    }
    bytes
}

/// Names a response. It is `Wrong` unless a request with this flaw may get it.
fn outcome_of(response: &Response, flaw: Flaw) -> Outcome {
    let refusal = response.header("x-idempotency-refusal");
    match (flaw, response.status, refusal) {
        (Flaw::None, 200, None) if response.is_replay() => Outcome::Replayed,
        (Flaw::None, 200, None) => Outcome::Ran,
        (Flaw::None, 409, Some("in-flight")) => Outcome::InFlight,
        (Flaw::None, 409, Some("response-not-kept")) => Outcome::NotKept,
        (Flaw::None, 424, Some("failed")) => Outcome::Failed,
        (Flaw::None | Flaw::OtherBody, 503, Some("store-unavailable")) => Outcome::StoreUnavailable,
        (Flaw::None | Flaw::OtherBody, 429, Some("over-share"))
        | (Flaw::None | Flaw::OtherBody, 503, Some("execution-unavailable")) => Outcome::QuotaError,
        (Flaw::OtherBody, 422, Some("mismatch")) => Outcome::Mismatch,
        (Flaw::NoKey, 400, Some("missing-key")) => Outcome::MissingKey,
        (Flaw::Unfinished, 408, Some("body-timeout")) => Outcome::BodyTimeout,
        _ => Outcome::Wrong,
    }
}
