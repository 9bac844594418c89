//! An Envoy whose rules all have one mode, and the clients that call it.

use serde_json::{Value, json};
use testkit::*;

const MAX_RESPONSE_BYTES: usize = 4096;
/// More than Envoy takes as the response of a detached execution.
const HUGE_RESPONSE_BYTES: usize = 40_000_000;

/// What one client does.
#[derive(Debug, Clone, Copy)]
pub enum Traffic {
    /// Sends one payment with one key this often.
    Repeats(usize),
    /// Sends a payment again while it runs.
    ClicksTwice,
    /// Leaves while the service works, and retries.
    GivesUp,
    /// The same with trailers, which no detached execution can carry.
    GivesUpWithTrailers,
    /// Leaves before its body is complete, and retries.
    LosesConnection,
    /// Sends this many payments without a key, under `missing_key: pass`.
    OmitsOptionalKey(usize),
    OmitsRequiredKey,
    ReusesKeyForAnotherAmount,
    /// Sends a request twice to a path that a rule with `mode: off` exempts.
    RetriesExempt,
    /// Sends a payment twice to this path of the service.
    RetriesAt(&'static str),
    GetsHugeResponse,
}

pub struct EnvoyWithService {
    pub envoy: Envoy,
    service: FakeService,
}

impl EnvoyWithService {
    pub async fn start(mode: &str, execution: &str) -> Self {
        let builder = Envoy::builder().workers(1).plugin(plugin(mode, execution));
        let (envoy, service) = with_execution(builder, &default_routes())
            .with_service()
            .await;

        let then_created = |first| Behaviour::Sequence(vec![first, Reply::status(201)]);
        let asks_for_retry = Reply::status(409).header("retry-after", "1");
        service
            .on("/pay/busy", then_created(Reply::status(429)))
            .on("/pay/locked", then_created(asks_for_retry))
            .respond("/pay/broken", Reply::status(500))
            .respond("/pay/large", Reply::ok(vec![b'x'; MAX_RESPONSE_BYTES + 1]))
            .respond("/pay/huge", Reply::ok(vec![b'x'; HUGE_RESPONSE_BYTES]));

        Self { envoy, service }
    }

    /// How many requests the service has got.
    pub fn runs(&self) -> usize {
        self.service.executions(|_| true)
    }

    /// Returns the responses that the client has waited for.
    pub async fn play(&self, traffic: Traffic) -> Vec<Response> {
        let payment = new_payment("/pay/new").1;

        let requests = match traffic {
            Traffic::Repeats(times) => vec![payment; times],
            Traffic::ClicksTwice => return self.click_twice().await,
            Traffic::GivesUp => vec![self.give_up(|request| request).await],
            Traffic::GivesUpWithTrailers => {
                // In shadow mode, a length would let the service begin before the client has
                // written its trailer, which the client's reset then discards.
                let with_trailer =
                    |request: Request| request.no_content_length().trailer("x-checksum", "1");
                vec![self.give_up(with_trailer).await]
            }
            Traffic::LosesConnection => {
                self.leave_within_the_body(&payment).await;
                vec![payment]
            }
            Traffic::OmitsOptionalKey(times) => vec![Request::post("/optional"); times],
            Traffic::OmitsRequiredKey => vec![Request::post("/pay/new")],
            Traffic::ReusesKeyForAnotherAmount => vec![payment.clone(), payment.body("amount=2")],
            Traffic::RetriesExempt => vec![new_payment("/exempt").1; 2],
            Traffic::RetriesAt(path) => vec![new_payment(path).1; 2],
            Traffic::GetsHugeResponse => vec![new_payment("/pay/huge").1],
        };

        let mut responses = Vec::new();
        for request in &requests {
            responses.push(ask(&self.envoy, Protocol::Http1, request).await);
        }
        responses
    }

    async fn click_twice(&self) -> Vec<Response> {
        let (payment, barrier) = self.slow_payment();
        let first = begin(&self.envoy, Protocol::Http1, &payment).await;
        barrier.wait_arrived(1, PATIENCE).await;

        let second = ask(&self.envoy, Protocol::Http1, &payment).await;
        barrier.open();
        vec![first.finish().await.unwrap(), second]
    }

    /// Returns the request, once its client has left and its execution has ended.
    async fn give_up(&self, change: impl FnOnce(Request) -> Request) -> Request {
        let (payment, barrier) = self.slow_payment();
        let payment = change(payment);
        let pending = begin(&self.envoy, Protocol::Http2, &payment).await;
        barrier.wait_arrived(1, PATIENCE).await;

        pending.abort();
        self.wait_until_clients_have_left().await;
        barrier.open();
        self.envoy.settled().await;
        payment
    }

    /// Sends a part of the request, and returns once Envoy has seen its client come and leave.
    async fn leave_within_the_body(&self, request: &Request) {
        const REQUESTS: &str = "http.main.downstream_rq_total";
        let earlier = self.envoy.stat(REQUESTS).await;

        let client = Client::connect(self.envoy.addr(), Protocol::Http1).await;
        client.leave_within_the_body(request).await.unwrap();

        self.envoy.wait_stat(REQUESTS, earlier + 1, PATIENCE).await;
        self.wait_until_clients_have_left().await;
    }

    async fn wait_until_clients_have_left(&self) {
        const ACTIVE: &str = "http.main.downstream_rq_active";

        eventually("no request is active", async || {
            self.envoy.stats(ACTIVE).await[ACTIVE] == 0
        })
        .await;
    }

    /// A payment whose first execution waits at the barrier.
    fn slow_payment(&self) -> (Request, Barrier) {
        let path = format!("/pay/slow/{}", unique_key());
        let barrier = Barrier::new();
        self.service.on(&path, Behaviour::first_waits(&barrier));
        (new_payment(&path).1, barrier)
    }
}

/// Three rules, each for the path of its name: `pay` needs a key, `optional` doesn't, and `exempt`
/// is off.
fn plugin(mode: &str, execution: &str) -> Value {
    let mut required = json!({
        "mode": mode,
        "execution": execution,
        "max_response_body_bytes": MAX_RESPONSE_BYTES,
    });
    if execution == "detached" {
        required["execute_timeout"] = json!("60s");
    }
    let mut optional = required.clone();
    optional["missing_key"] = json!("pass");

    let mut plugin = default_plugin();
    plugin["execute_cluster"] = json!("idempotency-execute");
    plugin["rules"] = json!([
        rule_for("pay", required),
        rule_for("optional", optional),
        rule_for("exempt", json!({"mode": "off"})),
    ]);
    plugin
}
