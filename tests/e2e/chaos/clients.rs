//! The storm's clients, which send, retry and disconnect, and record all results in the ledger.
//!
//! An operation is all the tries with one key. Their bodies may differ: variant 0 is the usual
//! body, and variant 1 provokes a mismatch.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use testkit::storm::history::{Answer, Body, Got, Rule};
use testkit::storm::ledger::{Ledger, TRY_HEADER};
use testkit::*;

use super::upstream::{EXECUTION_HEADER, mix};

/// Tells the upstream which Envoy a request has passed.
pub const ENVOY_HEADER: &str = "x-chaos-envoy";

/// A client's deadline for one operation.
const OPERATION: Duration = Duration::from_secs(12);
/// The response timeout. It exceeds the slowest run and ends requests that a trapped VM leaves
/// hanging.
const PATIENT: Duration = Duration::from_secs(6);
/// The number of old keys that a client retries.
const REMEMBERED: usize = 40;

/// What all clients share.
pub struct Crowd {
    pub seed: u64,
    pub ledger: Arc<Ledger>,
    pub envoys: Vec<SocketAddr>,
    pub stop: AtomicBool,
    /// A client's pause between operations.
    pub leisure: Duration,
}

/// The variant without a body.
const BARE: u8 = 2;
pub const VARIANTS: [u8; 3] = [0, 1, BARE];

/// Builds a body variant. Only one variant can match the key's record.
pub fn request_body(key: &str, variant: u8) -> Vec<u8> {
    if variant == BARE {
        return vec![];
    }
    format!("variant={variant}&key={key}").into_bytes()
}

/// The parameters of one request.
#[derive(Clone, Copy)]
struct Shape {
    envoy: usize,
    variant: u8,
    protocol: Protocol,
    leaves: Leaves,
}

/// When the client disconnects.
#[derive(Clone, Copy)]
enum Leaves {
    Never,
    BeforeItsBody,
    After(Duration),
}

impl Crowd {
    /// Runs one client until the storm ends.
    pub async fn client(self: Arc<Self>, number: usize) {
        let mut rng = Rng::new(mix(self.seed, &format!("client {number}")));
        let mut connections = Connections::default();
        let mut old: VecDeque<(String, Rule)> = VecDeque::new();

        for nth in 0.. {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            tokio::time::sleep(self.leisure).await;

            // Now and then, the client retries one of its old keys.
            if !old.is_empty() && rng.one_in(6) {
                let (key, rule) = old[rng.below(old.len())].clone();
                let shape = self.shape(&mut rng);
                self.attempt(&key, rule, shape, &mut connections).await;
                continue;
            }

            let key = format!("chaos-{:x}-{number}-{nth}", self.seed);
            let rule = rng.pick(&[
                Rule::Takeover,
                Rule::Takeover,
                Rule::Wait,
                Rule::Retain,
                Rule::Atomic,
                Rule::Detached,
            ]);
            self.ledger.register(&key, rule);
            self.operation(&key, rule, &mut rng, &mut connections).await;

            old.push_back((key, rule));
            if old.len() > REMEMBERED {
                old.pop_front();
            }
        }
    }

    /// Sends a new key, at times beside rival clients.
    async fn operation(&self, key: &str, rule: Rule, rng: &mut Rng, connections: &mut Connections) {
        // A third of the keys get one to three rivals with the same body, and a tenth one with
        // another. They retry like the first client: past the lease of a slow run, too.
        let mut variants = vec![0; if rng.one_in(3) { 1 + rng.below(3) } else { 0 }];
        variants.extend(rng.one_in(10).then_some(1));
        let beside = all_at_once(variants.into_iter().map(|variant| {
            let mut rng = Rng::new(rng.next());
            async move {
                self.until_final(key, rule, variant, &mut rng, &mut Connections::new())
                    .await
            }
        }));
        tokio::join!(beside, self.own_tries(key, rule, rng, connections));
    }

    async fn own_tries(&self, key: &str, rule: Rule, rng: &mut Rng, connections: &mut Connections) {
        // Some operations begin with a try whose client leaves.
        if rng.one_in(5) {
            let leaves = match rng.below(3) {
                0 => Leaves::BeforeItsBody,
                1 => Leaves::After(Duration::ZERO),
                _ => Leaves::After(Duration::from_millis(rng.below(150) as u64)),
            };
            let shape = Shape {
                leaves,
                ..self.shape(rng)
            };
            self.attempt(key, rule, shape, &mut Connections::new())
                .await;
        }

        self.until_final(key, rule, 0, rng, connections).await;

        // Some operations end with one more retry, or with another body.
        for variant in [0, 1] {
            if rng.one_in(3) {
                let shape = Shape {
                    variant,
                    ..self.shape(rng)
                };
                self.attempt(key, rule, shape, connections).await;
            }
        }
    }

    /// A try with the usual body, through any Envoy and protocol.
    fn shape(&self, rng: &mut Rng) -> Shape {
        Shape {
            envoy: rng.below(self.envoys.len()),
            variant: 0,
            protocol: rng.pick(&Protocol::BOTH),
            leaves: Leaves::Never,
        }
    }

    /// Retries until the answer is final, the operation's time is up, or the storm ends.
    async fn until_final(
        &self,
        key: &str,
        rule: Rule,
        variant: u8,
        rng: &mut Rng,
        connections: &mut Connections,
    ) {
        let begun = Instant::now();
        loop {
            let shape = Shape {
                variant,
                ..self.shape(rng)
            };
            let got = self.attempt(key, rule, shape, connections).await;
            if is_final(&got) || begun.elapsed() > OPERATION || self.stop.load(Ordering::Relaxed) {
                return;
            }
            // The client's own back-off.
            tokio::time::sleep(Duration::from_millis(20 + rng.below(200) as u64)).await;
        }
    }

    /// Sends a bodyless request that traps the VM after its claim.
    pub async fn trap(&self, key: &str, envoy: usize) {
        // The fault triggers after the claim, which a bodyless request makes at its headers.
        let shape = Shape {
            envoy,
            variant: BARE,
            protocol: Protocol::Http1,
            leaves: Leaves::Never,
        };
        self.ledger.register(key, Rule::Takeover);
        let limit = Duration::from_secs(1);

        self.recorded(key, shape, async |id| {
            let request = self
                .request(key, Rule::Takeover, shape, id)
                .header("x-test-fault", "trap");
            let answer = send_once(self.envoys[envoy], shape.protocol, &request);
            tokio::time::timeout(limit, answer)
                .await
                .map_or(Got::HungUp, got)
        })
        .await;
    }

    /// Retries a key after the storm. Returns its final response, or the last one on timeout.
    pub async fn probe(&self, key: &str, rule: Rule, variant: u8, envoy: usize) -> Got {
        let shape = Shape {
            envoy,
            variant,
            protocol: Protocol::BOTH[key.len() % 2],
            leaves: Leaves::Never,
        };
        self.attempt(key, rule, shape, &mut Connections::new())
            .await
    }

    /// Makes one try, on an open connection if there is one.
    async fn attempt(
        &self,
        key: &str,
        rule: Rule,
        shape: Shape,
        connections: &mut Connections,
    ) -> Got {
        self.recorded(key, shape, async |id| {
            let request = self.request(key, rule, shape, id);
            let way = (shape.envoy, shape.protocol == Protocol::Http2);
            let client = match connections.remove(&way) {
                Some(client) => Ok(client),
                None => Client::try_connect(self.envoys[shape.envoy], shape.protocol).await,
            };
            let Ok(mut client) = client else {
                return Got::Lost;
            };

            match shape.leaves {
                Leaves::Never => {
                    let answer = client.send_within(&request, PATIENT).await;
                    if answer.is_ok() {
                        connections.insert(way, client);
                    }
                    got(answer)
                }
                Leaves::BeforeItsBody => client
                    .leave_within_the_body(&request)
                    .await
                    .map_or(Got::Lost, |()| Got::HungUp),
                Leaves::After(moment) => {
                    let Ok(pending) = client.start(&request).await else {
                        return Got::Lost;
                    };
                    tokio::time::sleep(moment).await;
                    pending.abort();
                    Got::HungUp
                }
            }
        })
        .await
    }

    fn request(&self, key: &str, rule: Rule, shape: Shape, id: u64) -> Request {
        Request::post(&format!("/{}", rule.name()))
            .key(key)
            .header(TRY_HEADER, id.to_string())
            .header(ENVOY_HEADER, shape.envoy.to_string())
            .body(request_body(key, shape.variant))
    }

    /// Runs `send` with the ID of a new try, and writes its result into the ledger.
    async fn recorded(&self, key: &str, shape: Shape, send: impl AsyncFnOnce(u64) -> Got) -> Got {
        let begun = self.ledger.begin_try(shape.envoy, shape.variant);
        let got = send(begun.id).await;
        self.ledger.end_try(key, begun, got.clone());
        got
    }
}

/// A client's open connections, by Envoy and HTTP/2 flag.
type Connections = BTreeMap<(usize, bool), Client>;

/// Whether a client stops retrying.
pub fn is_final(got: &Got) -> bool {
    let Got::Whole(answer) = got else {
        return false;
    };
    !answer.is("in-flight") && !matches!(answer.status, 429 | 503)
}

fn got(answer: Result<Response, ClientError>) -> Got {
    let body = |response: &Response| Body::read(&response.body, response.header(EXECUTION_HEADER));
    match answer {
        Ok(response) => Got::Whole(Answer::new(&response, body(&response))),
        Err(ClientError::Truncated(response, _)) => Got::Cut(body(&response)),
        Err(ClientError::Closed(_)) => Got::Lost,
        // A client disconnects on timeout.
        Err(ClientError::TimedOut) => Got::HungUp,
        Err(ClientError::Malformed(what)) => Got::Cut(Body::Strange(what)),
    }
}
