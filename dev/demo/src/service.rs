//! The demo payments service. It detects no repetition: it executes and counts every request that
//! reaches it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use testkit::{Behaviour, FakeService, Port, Reply, Request, Seen};
use tokio::sync::watch;

pub const SETTLED_RULE: &str = "settled";
const USUAL_PORT: u16 = 8080;

/// Each payment, with the id of its request.
type Ledger = Mutex<Vec<(String, Value)>>;

pub struct Service {
    fake_service: FakeService,
    /// Gets the status queries of `settle`. Envoy forwards nothing to it.
    back_office: FakeService,
    ledger: Arc<Ledger>,
    /// While it is true, `/payments` executes and does not answer, and status queries wait.
    held: watch::Sender<bool>,
}

impl Service {
    /// Listens on port 8080, or on a free one if that is taken.
    pub fn start() -> Self {
        let port = if Port::is_free(USUAL_PORT) {
            Port::at(USUAL_PORT)
        } else {
            Port::new()
        };
        let fake_service = FakeService::serve(port.listen());
        let (held, ledger) = (watch::Sender::new(false), Arc::<Ledger>::default());

        let (hold, recorder, payments) =
            (held.subscribe(), fake_service.clone(), Arc::clone(&ledger));
        let behaviour = Behaviour::func(move |seen, nth| {
            let (hold, recorder, payments) =
                (hold.clone(), recorder.clone(), Arc::clone(&payments));
            async move { answer(&seen, nth, hold, &recorder, &payments).await }
        });
        fake_service.on("/", behaviour);

        let back_office = FakeService::serve(Port::new().listen());
        let (hold, payments) = (held.subscribe(), Arc::clone(&ledger));
        let behaviour = Behaviour::func(move |seen, _| {
            let (hold, payments) = (hold.clone(), Arc::clone(&payments));
            async move { answer_status_query(&seen, hold, &payments).await }
        });
        back_office.on("/", behaviour);

        Self {
            fake_service,
            back_office,
            ledger,
            held,
        }
    }

    pub fn settle_url(&self) -> String {
        format!("http://{}/settle", self.back_office.addr())
    }

    /// The service that Envoy forwards to.
    pub fn fake_service(&self) -> &FakeService {
        &self.fake_service
    }

    /// How often this request's caller and key were executed.
    pub fn runs(&self, request: &Request) -> usize {
        let same = |seen: &Seen, name| seen.header(name) == request.value(name);
        self.fake_service.executions(|seen| {
            seen.method == "POST" && same(seen, "x-account-id") && same(seen, "idempotency-key")
        })
    }

    /// How often anything was executed.
    pub fn total_runs(&self) -> usize {
        self.fake_service.executions(|seen| seen.method == "POST")
    }

    pub fn latest_payment(&self) -> Value {
        self.ledger
            .lock()
            .expect("the ledger")
            .last()
            .expect("a payment")
            .1
            .clone()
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
    recorder: &FakeService,
    payments: &Ledger,
) -> Reply {
    let (path, query) = seen.path.split_once('?').unwrap_or((&seen.path, ""));
    if (seen.method.as_str(), path) == ("GET", "/runs") {
        return reply(200, &report(recorder));
    }
    if let ("GET", Some(request)) = (seen.method.as_str(), path.strip_prefix("/ledger/")) {
        let ledger = payments.lock().expect("the ledger");
        return match ledger.iter().find(|(id, _)| id == request) {
            Some((_, payment)) => reply(200, payment),
            None => reply(404, &json!({"error": "this request charged nothing"})),
        };
    }

    let pay = || {
        let mut ledger = payments.lock().expect("the ledger");
        let id = format!("pay-{}", ledger.len() + 1);
        let sent: Value = serde_json::from_slice(&seen.body).unwrap_or_default();
        let payment = json!({"id": id, "amount": sent["amount"]});
        ledger.push((
            seen.header("x-request-id").unwrap_or_default().to_owned(),
            payment.clone(),
        ));
        reply(201, &payment).header("location", format!("/payments/{id}"))
    };

    match ["/settled", "/streams"]
        .iter()
        .find_map(|rule| path.strip_prefix(rule))
        .unwrap_or(path)
    {
        "/payments" => {
            let payment = pay();
            // The sender lives as long as the service.
            let _ = hold.wait_for(|held| !held).await;
            payment
        }
        "/payments/slow" => {
            let millis = query
                .strip_prefix("ms=")
                .and_then(|millis| millis.parse().ok());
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

/// Settles only a charge that is in the ledger. examples/payments/ also closes a key without one,
/// and verifies the signature.
async fn answer_status_query(
    seen: &Seen,
    mut hold: watch::Receiver<bool>,
    payments: &Ledger,
) -> Reply {
    let question: Value = serde_json::from_slice(&seen.body).unwrap_or_default();
    let record = &question["data"];
    let _ = hold.wait_for(|held| !held).await;
    let ledger = payments.lock().expect("the ledger");
    match ledger
        .iter()
        .find(|(id, _)| record["rule"] == SETTLED_RULE && record["request_id"] == *id)
    {
        Some((_, payment)) => {
            reply(201, payment).header("x-idempotency-control", "outcome=complete")
        }
        None => Reply::status(204),
    }
}

fn reply(status: u16, body: &Value) -> Reply {
    Reply::status(status)
        .header("content-type", "application/json")
        .chunk(body.to_string())
}

/// How often each caller's key was executed, and the last `x-idempotency-attempt` that the filter
/// sent with it.
fn report(recorder: &FakeService) -> Value {
    let mut runs = std::collections::BTreeMap::new();
    for seen in recorder
        .requests()
        .iter()
        .filter(|seen| seen.complete && seen.method == "POST")
    {
        let value = |name| seen.header(name).unwrap_or("-").to_owned();
        let run = runs
            .entry((value("x-account-id"), value("idempotency-key")))
            .or_insert((0, None));
        *run = (
            run.0 + 1,
            seen.header("x-idempotency-attempt").map(str::to_owned),
        );
    }

    let line = |((account, key), (runs, attempt))| json!({"account": account, "key": key, "runs": runs, "x-idempotency-attempt": attempt});
    runs.into_iter().map(line).collect()
}
