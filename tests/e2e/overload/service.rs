//! Payments, and the service that counts their executions and answers each with bytes of its own.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex};

use bytes::Bytes;
use testkit::*;
use tokio::sync::Semaphore;

pub const SMALL: usize = 200;
pub const MAX_LENGTH: usize = 8 << 20;

/// Bodies are slices of this, so that they cost no time to make. Its period is a prime: parts in a wrong order differ.
static FILLING: LazyLock<Bytes> = LazyLock::new(|| {
    Rng::new(0)
        .bytes(65_537)
        .repeat(MAX_LENGTH / 65_537 + 2)
        .into()
});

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

    pub fn request(&self) -> Request {
        let rule = if self.is_awaited { "wait" } else { "pay" };
        let pace = if self.is_held { "held" } else { "quick" };
        let path = format!("/{rule}/{pace}/{}", self.length);
        Request::post(&path)
            .account(&self.account)
            .key(&self.key)
            .body("amount=1")
    }

    /// Whether this is the body of the first execution, byte for byte.
    pub fn has_body(&self, body: &[u8]) -> bool {
        let (mark, rest) = body_of(&self.key, 1, self.length);
        body.strip_prefix(mark.as_bytes()) == Some(&rest)
    }
}

pub struct Service {
    origin: Origin,
    state: Arc<State>,
}

struct State {
    executions: Mutex<HashMap<String, usize>>,
    released: Semaphore,
}

impl Service {
    pub async fn start() -> Service {
        let state = Arc::new(State {
            executions: Mutex::default(),
            released: Semaphore::new(0),
        });
        let (origin, shared) = (Origin::start().await, Arc::clone(&state));
        origin.on(
            "/",
            Behaviour::func(move |seen, _| Arc::clone(&shared).execute(seen)),
        );
        Service { origin, state }
    }

    pub fn addr(&self) -> SocketAddr {
        self.origin.addr()
    }

    pub fn executions_of(&self, payment: &Payment) -> usize {
        self.state
            .executions
            .lock()
            .unwrap()
            .get(&payment.key)
            .copied()
            .unwrap_or(0)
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
    async fn execute(self: Arc<State>, seen: Seen) -> Reply {
        if !seen.complete {
            return Reply::hang_up();
        }
        let key = seen
            .header("idempotency-key")
            .expect("the filter forwards no request without a key");
        let nth = *self
            .executions
            .lock()
            .unwrap()
            .entry(key.to_owned())
            .and_modify(|n| *n += 1)
            .or_insert(1);
        let (path, length) = seen.path.rsplit_once('/').unwrap();
        if nth == 1
            && path.ends_with("held")
            && let Ok(permit) = self.released.acquire().await
        {
            permit.forget();
        }
        let (mark, rest) = body_of(key, nth, length.parse().unwrap());
        Reply::ok(mark).chunk(rest)
    }
}

/// The two pieces of a body. Each key has its own place in the filling, so a part of another response is noticed.
fn body_of(key: &str, nth: usize, length: usize) -> (String, Bytes) {
    let mark = format!("{key}#{nth}");
    let start = usize::from_str_radix(&key[..4], 16).unwrap();
    let rest = FILLING.slice(start..start + length - mark.len());
    (mark, rest)
}
