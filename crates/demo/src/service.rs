//! The demo payments service. It knows nothing about idempotency: it executes and counts every request that reaches it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use testkit::{Behaviour, Origin, Port, Reply, Request, Seen};
use tokio::sync::watch;

const USUAL_PORT: u16 = 8080;

pub struct Service {
    origin: Origin,
    /// While it is true, `/payments` executes and does not answer.
    held: watch::Sender<bool>,
}

impl Service {
    /// Listens on port 8080, or on a free one if that is taken.
    pub fn start() -> Self {
        let port = if Port::is_free(USUAL_PORT) { Port::at(USUAL_PORT) } else { Port::new() };
        let origin = Origin::serve(port.listen());
        let (held, payments) = (watch::Sender::new(false), Arc::new(AtomicUsize::new(0)));
        let (hold, books) = (held.subscribe(), origin.clone());
        let behaviour = Behaviour::func(move |seen, nth| {
            let (hold, books, payments) = (hold.clone(), books.clone(), Arc::clone(&payments));
            async move { answer(&seen, nth, hold, &books, &payments).await }
        });
        origin.on("/", behaviour);
        Self { origin, held }
    }

    /// The service that Envoy forwards to.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// How often this request's caller and key were executed.
    pub fn runs(&self, request: &Request) -> usize {
        let same = |seen: &Seen, name| seen.header(name) == request.value(name);
        self.origin.executions(|seen| {
            seen.method == "POST" && same(seen, "x-account-id") && same(seen, "idempotency-key")
        })
    }

    /// How often anything was executed.
    pub fn total_runs(&self) -> usize {
        self.origin.executions(|seen| seen.method == "POST")
    }

    /// Makes `/payments` execute but withhold its responses until [`Service::let_go`].
    pub fn hold(&self) {
        self.held.send_replace(true);
    }

    pub fn let_go(&self) {
        self.held.send_replace(false);
    }
}

async fn answer(
    seen: &Seen,
    nth: usize,
    mut hold: watch::Receiver<bool>,
    books: &Origin,
    payments: &AtomicUsize,
) -> Reply {
    let (path, query) = seen.path.split_once('?').unwrap_or((&seen.path, ""));
    if (seen.method.as_str(), path) == ("GET", "/runs") {
        return reply(200, &report(books));
    }
    let pay = || {
        let id = format!("pay-{}", payments.fetch_add(1, Ordering::Relaxed) + 1);
        let sent: Value = serde_json::from_slice(&seen.body).unwrap_or_default();
        reply(201, &json!({"id": id, "amount": sent["amount"]})).header("location", format!("/payments/{id}"))
    };
    match path {
        "/payments" | "/detached/payments" => {
            let payment = pay();
            // The sender lives as long as the service.
            let _ = hold.wait_for(|held| !held).await;
            payment
        }
        "/payments/slow" | "/detached/payments/slow" => {
            let millis = query.strip_prefix("ms=").and_then(|millis| millis.parse().ok());
            pay().after(Duration::from_millis(millis.unwrap_or(1000)))
        }
        "/payments/flaky" if nth == 1 => reply(503, &json!({"error": "busy, nothing was charged"})),
        "/payments/charge-then-fail" => {
            pay();
            reply(500, &json!({"error": "charged the card, then crashed"}))
        }
        "/atomic/payments" if nth == 1 => reply(500, &json!({"error": "failed and rolled back"})),
        "/payments/flaky" | "/atomic/payments" => pay(),
        _ => reply(404, &json!({"error": "no such path"})),
    }
}

fn reply(status: u16, body: &Value) -> Reply {
    Reply::status(status).header("content-type", "application/json").chunk(body.to_string())
}

/// How often each caller's key was executed, and the last `x-idempotency-attempt` that the filter sent with it.
fn report(books: &Origin) -> Value {
    let mut runs = std::collections::BTreeMap::new();
    for seen in books.requests().iter().filter(|seen| seen.complete && seen.method == "POST") {
        let value = |name| seen.header(name).unwrap_or("-").to_owned();
        let run = runs.entry((value("x-account-id"), value("idempotency-key"))).or_insert((0, None));
        *run = (run.0 + 1, seen.header("x-idempotency-attempt").map(str::to_owned));
    }
    let line = |((account, key), (runs, attempt))| json!({"account": account, "key": key, "runs": runs, "x-idempotency-attempt": attempt});
    runs.into_iter().map(line).collect()
}
