//! The clients, which keep their connections, and retry each payment until its answer is final.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use testkit::{
    Client, PATIENCE, Protocol, Request, Response, Rng, all_at_once, eventually, send_once,
};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::audit::Answer;
use super::recording::Recording;
use super::workplace::DURATION_HEADER;

const CLIENTS: usize = 36;
/// A pause and a payment together are well below the drain time, so that no connection outlasts it.
const MAX_PAUSE_MILLISECONDS: usize = 800;
const MAX_SERVICE_MILLISECONDS: usize = 300;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How many payments each Envoy must serve between two changes.
const SAMPLE_SIZE: usize = 8;

pub struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    proxies: [SocketAddr; 2],
    recording: Recording,
    /// By proxy: the new payments that it has served at their first attempt, on a kept connection.
    served: Mutex<[Vec<Payment>; 2]>,
    is_stopping: AtomicBool,
}

#[derive(Clone)]
pub struct Payment {
    key: String,
    is_guest: bool,
    service_milliseconds: usize,
    created: Duration,
}

/// A request that a client has sent before its retries.
struct Attempt {
    began: Duration,
    response: Option<Response>,
}

/// One client. Its first attempts go to one proxy, and its retries to both in turn.
struct Customer {
    shared: Arc<Shared>,
    number: usize,
    proxy: usize,
    protocol: Protocol,
    connection: Option<Client>,
    rng: Rng,
}

impl Clients {
    pub fn start(proxies: [SocketAddr; 2], recording: &Recording, rng: &mut Rng) -> Self {
        let shared = Arc::new(Shared {
            proxies,
            recording: recording.clone(),
            served: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        });

        let mut tasks = JoinSet::new();
        for number in 0..CLIENTS {
            // Each pair of a proxy and a protocol gets a quarter of the clients.
            let customer = Customer {
                shared: shared.clone(),
                number,
                proxy: number % 2,
                protocol: Protocol::BOTH[number / 2 % 2],
                connection: None,
                rng: Rng::new(rng.next()),
            };
            tasks.spawn(customer.shop());
        }

        Self { shared, tasks }
    }

    /// Waits until each proxy has served some payments that are new from now on, and returns them.
    pub async fn sample(&self) -> Vec<Payment> {
        let began = self.shared.recording.now();

        eventually("both Envoys serve new payments", async || {
            let mut served = self.shared.served.lock().unwrap();
            for payments in served.iter_mut() {
                payments.retain(|payment| payment.created > began);
            }
            served.iter().all(|payments| payments.len() >= SAMPLE_SIZE)
        })
        .await;

        self.shared.served.lock().unwrap().concat()
    }

    /// Retries payments that were answered, and returns how many of them ran again.
    pub async fn retry(&self, payments: &[Payment]) -> usize {
        let retries = payments
            .iter()
            .enumerate()
            .map(|(index, payment)| self.shared.conclude(payment, None, index));

        let responses = all_at_once(retries).await;
        responses
            .iter()
            .flatten()
            .filter(|response| response.ran())
            .count()
    }

    /// Waits for the final answer of each payment that has begun.
    pub async fn stop(self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        self.tasks.join_all().await;
    }
}

impl Shared {
    /// Retries on new connections until a response is final, and records it. `turn` chooses the
    /// proxy for the first retry.
    async fn conclude(
        &self,
        payment: &Payment,
        earlier: Option<Attempt>,
        mut turn: usize,
    ) -> Option<Response> {
        let Attempt {
            began,
            mut response,
        } = earlier.unwrap_or_else(|| Attempt {
            began: self.recording.now(),
            response: None,
        });
        let deadline = Instant::now() + PATIENCE;

        while !response.as_ref().is_some_and(is_final) && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
            response = send_once(self.proxies[turn % 2], Protocol::Http1, &payment.request())
                .await
                .ok();
            turn += 1;
        }

        let response = response.filter(is_final);
        self.recording.add_answer(Answer {
            key: payment.key.clone(),
            is_guest: payment.is_guest,
            status: response.as_ref().map(|response| response.status),
            period: began..=self.recording.now(),
        });
        response
    }
}

/// A client retries after 409, 502, 503 and 504.
fn is_final(response: &Response) -> bool {
    !matches!(response.status, 409 | 502..=504)
}

impl Payment {
    fn request(&self) -> Request {
        Request::post("/payments")
            .key(&self.key)
            .account(if self.is_guest { "guest" } else { "member" })
            .header("x-tenant", "shop")
            .header(DURATION_HEADER, self.service_milliseconds.to_string())
            .body("amount=1")
    }
}

impl Customer {
    /// Makes new payments, and repeats some of the latest ones.
    async fn shop(mut self) {
        let mut payments: Vec<Payment> = Vec::new();

        while !self.shared.is_stopping.load(Ordering::Relaxed) {
            let pause = self.rng.below(MAX_PAUSE_MILLISECONDS);
            sleep(Duration::from_millis(pause as u64)).await;

            // One time in four, it repeats one of its last 16 payments.
            if !payments.is_empty() && self.rng.one_in(4) {
                let age = self.rng.below(payments.len().min(16));
                self.pay(&payments[payments.len() - 1 - age]).await;
                continue;
            }

            let payment = Payment {
                key: format!("client-{}-payment-{}", self.number, payments.len()),
                is_guest: self.number.is_multiple_of(3),
                service_milliseconds: self.rng.below(MAX_SERVICE_MILLISECONDS),
                created: self.shared.recording.now(),
            };
            if self.pay(&payment).await {
                self.shared.served.lock().unwrap()[self.proxy].push(payment.clone());
            }
            payments.push(payment);
        }
    }

    /// Returns whether the first attempt ran and was answered.
    async fn pay(&mut self, payment: &Payment) -> bool {
        let began = self.shared.recording.now();
        // One time in ten, it leaves before the response.
        let response = if self.rng.one_in(10) {
            self.send_and_leave(payment).await;
            None
        } else {
            self.send(payment).await
        };

        let has_run = response.as_ref().is_some_and(Response::ran);
        let attempt = Attempt { began, response };
        self.shared
            .conclude(payment, Some(attempt), self.proxy + 1)
            .await;
        has_run
    }

    /// Sends on the kept connection, and keeps it for as long as Envoy does.
    async fn send(&mut self, payment: &Payment) -> Option<Response> {
        let mut connection = self.take_connection().await?;
        let response = connection.send(&payment.request()).await.ok()?;

        if response.header("connection") != Some("close") {
            self.connection = Some(connection);
        }
        Some(response)
    }

    /// Closes the connection when the service is about half done.
    async fn send_and_leave(&mut self, payment: &Payment) {
        let Some(connection) = self.take_connection().await else {
            return;
        };

        if let Ok(pending) = connection.start(&payment.request()).await {
            sleep(Duration::from_millis(
                payment.service_milliseconds as u64 / 2,
            ))
            .await;
            pending.abort();
        }
    }

    async fn take_connection(&mut self) -> Option<Client> {
        if self.connection.is_some() {
            return self.connection.take();
        }

        Client::try_connect(self.shared.proxies[self.proxy], self.protocol)
            .await
            .ok()
    }
}
