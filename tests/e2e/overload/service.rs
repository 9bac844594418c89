//! Payments, and the service that counts their executions and answers each with a unique body.
//!
//! The counts are in the ledger, which the clients write too and the audit reads.

use std::net::SocketAddr;
use std::sync::Arc;

use testkit::storm::ledger::Ledger;
use testkit::storm::payment;
use testkit::*;
use tokio::sync::Semaphore;

/// The length of an ordinary response's body.
pub const SMALL: usize = 200;

#[derive(Clone, Debug)]
pub struct Payment {
    pub account: String,
    pub key: String,
    /// Of the response's body.
    pub length: usize,
    /// Whether its duplicates wait for it.
    pub is_awaited: bool,
    /// Whether its first execution runs until [`Service::release`].
    pub is_held: bool,
}

impl Payment {
    pub fn new(account: &str, length: usize) -> Payment {
        Payment {
            account: account.to_owned(),
            key: unique_key(),
            length,
            is_awaited: false,
            is_held: false,
        }
    }

    pub fn held(self) -> Payment {
        Payment {
            is_held: true,
            ..self
        }
    }

    pub fn awaited(self) -> Payment {
        Payment {
            is_awaited: true,
            ..self
        }
    }

    /// The path selects the filter's rule, and tells the service whether to hold and how much to
    /// answer.
    pub fn request(&self) -> Request {
        let rule = if self.is_awaited { "wait" } else { "pay" };
        let pace = if self.is_held { "held" } else { "quick" };
        let path = format!("/{rule}/{pace}/{}", self.length);
        Request::post(&path)
            .account(&self.account)
            .key(&self.key)
            .body("amount=1")
    }
}

pub struct Service {
    service: FakeService,
    state: Arc<State>,
}

struct State {
    ledger: Arc<Ledger>,
    /// A held execution waits for a permit, or until this is closed.
    released: Semaphore,
}

impl Service {
    pub async fn start(ledger: Arc<Ledger>) -> Service {
        let state = Arc::new(State {
            ledger,
            released: Semaphore::new(0),
        });
        let (service, shared) = (FakeService::start().await, Arc::clone(&state));
        service.on(
            "/",
            Behaviour::func(move |seen, nth| Arc::clone(&shared).execute(seen, nth)),
        );
        Service { service, state }
    }

    pub fn addr(&self) -> SocketAddr {
        self.service.addr()
    }

    pub fn executions_of(&self, payment: &Payment) -> usize {
        let keys = self.state.ledger.keys();
        keys.get(&payment.key).map_or(0, |key| key.executions.len())
    }

    /// Lets this many held executions respond.
    pub fn release(&self, count: usize) {
        self.state.released.add_permits(count);
    }

    /// Holds no execution from now on.
    pub fn release_all(&self) {
        self.state.released.close();
    }
}

impl State {
    /// Answers the `nth` execution of a key, counted from 1. Only the first is ever held.
    async fn execute(self: Arc<State>, seen: Seen, nth: usize) -> Reply {
        if !seen.complete {
            return Reply::hang_up();
        }
        let reply = payment::execute(&self.ledger, &seen, nth);
        if nth == 1
            && seen.path.contains("/held/")
            && let Ok(permit) = self.released.acquire().await
        {
            permit.forget();
        }
        reply
    }
}
