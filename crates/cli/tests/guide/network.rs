//! The points at which a test stops a payment, and a load balancer in front of the service's
//! instances.
//!
//! The original request writes a pending row into the service's database, has the provider charge
//! the card, and makes the row final. If its record fails, `settle` sends a status query.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use serde_json::Value;
use testkit::{Barrier, Behaviour, FakeService, Protocol, Reply, Request, Seen, send_once};
use tokio::sync::watch;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    /// The original has not reached the handler.
    BeforeRow,
    /// The pending row is committed, and the provider has not acted on the charge.
    BeforeCharge,
    /// The provider has charged, and the row is still pending.
    AfterCharge,
    /// The row is final, and the response has not reached Envoy.
    AfterCommit,
    /// The question has not reached the service.
    BeforeQuestion,
    /// The question has found a pending row, and the provider has not acted on the cancellation.
    BeforeCancel,
}

type ByPoint<T> = Arc<Mutex<BTreeMap<(String, Point), T>>>;

/// Where each order is stopped, and where it has been.
#[derive(Clone, Default)]
pub struct Gates {
    closed: ByPoint<Barrier>,
    passed: ByPoint<usize>,
}

impl Gates {
    /// Stops the order at this point, until the returned barrier is opened.
    pub fn close(&self, order: &str, point: Point) -> Barrier {
        self.closed
            .lock()
            .unwrap()
            .entry((order.to_owned(), point))
            .or_insert_with(Barrier::new)
            .clone()
    }

    /// Lets the order's later requests pass. Those that wait stay where they are.
    pub fn remove(&self, order: &str) {
        self.closed
            .lock()
            .unwrap()
            .retain(|(stopped, _), _| stopped != order);
    }

    /// Waits while the order's gate at this point is closed, and counts the passage.
    pub async fn pass(&self, order: &str, point: Point) {
        let place = (order.to_owned(), point);
        let gate = self.closed.lock().unwrap().get(&place).cloned();
        if let Some(gate) = gate {
            gate.pass().await;
        }
        *self.passed.lock().unwrap().entry(place).or_default() += 1;
    }

    /// How many requests of the order have passed this point.
    pub fn passed(&self, order: &str, point: Point) -> usize {
        self.passed
            .lock()
            .unwrap()
            .get(&(order.to_owned(), point))
            .copied()
            .unwrap_or(0)
    }
}

/// An instance of the service, as the load balancer sees it.
#[derive(Clone)]
pub struct Backend {
    pub addr: SocketAddr,
    /// Counts its crashes, each of which breaks the requests that are on their way to it or back.
    pub crashes: watch::Sender<usize>,
}

/// The instance that gets each order's requests and questions.
pub type Routes = Arc<Mutex<BTreeMap<String, Backend>>>;

/// Forwards each request to the instance of its order. If that crashes, the connection breaks.
pub async fn load_balancer(gates: Gates, routes: Routes) -> FakeService {
    let service = FakeService::start().await;
    let behaviour = Behaviour::func(move |seen, _| {
        let body: Value = serde_json::from_slice(&seen.body).unwrap();
        // A payment has the order in its body, and a question among its labels.
        let order = body["order"]
            .as_str()
            .or(body["data"]["labels"]["order"].as_str())
            .unwrap()
            .to_owned();
        let backend = routes.lock().unwrap()[&order].clone();
        let mut crashes = backend.crashes.subscribe();
        // A task of its own, because a request goes on after its sender has given up.
        let forwarding = tokio::spawn(forward(seen, order, backend.addr, gates.clone()));
        async move {
            tokio::select! {
                reply = forwarding => reply.unwrap(),
                _ = crashes.changed() => Reply::hang_up(),
            }
        }
    });
    service.on("/", behaviour);
    service
}

/// Takes a payment or a question through its gates, to the instance and back.
async fn forward(seen: Seen, order: String, addr: SocketAddr, gates: Gates) -> Reply {
    let is_question = seen.path == "/settle";
    gates
        .pass(
            &order,
            if is_question {
                Point::BeforeQuestion
            } else {
                Point::BeforeRow
            },
        )
        .await;

    let mut request = Request {
        headers: seen.headers,
        ..Request::post(&seen.path)
    };
    request = request
        .without("host")
        .without("content-length")
        .body(seen.body);
    let Ok(response) = send_once(addr, Protocol::Http1, &request).await else {
        return Reply::hang_up();
    };

    if !is_question {
        gates.pass(&order, Point::AfterCommit).await;
    }

    let mut reply = Reply::status(response.status).chunk(response.body);
    reply.headers = response.headers;
    reply
        .headers
        .retain(|(name, _)| !name.eq_ignore_ascii_case(b"content-length"));
    reply
}
