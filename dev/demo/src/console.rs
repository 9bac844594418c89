//! `make console`: `idempotency console` on the records of real requests, with a failed charge to
//! resolve.

use std::collections::VecDeque;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::envoy::config::repository;
use testkit::{Console, Operator, Redis, Request, Response};

use crate::command;
use crate::proxy::Proxy;
use crate::single::leave_and_retry;
use crate::story::Expected::{Executed, Refused, Replayed};
use crate::story::{Story, pay};

pub const CONFIGURATION: &str = "envoy/redis.yaml";
/// A payment that ends before the route's timeout.
const SLOW: &str = "/payments/slow?ms=12000";

/// A charge that was made, and whose client doesn't know.
pub struct Case {
    request: Request,
    refusal: Response,
    /// What the service has booked.
    payment: Value,
}

pub fn start(redis: &Redis, envoy: &Proxy) -> Console {
    let mut command = command::subcommand("console");
    command.args([
        "--redis",
        &redis.blocking().url(),
        "--admin",
        &format!("http://{}", envoy.admin),
    ]);
    command
        .arg("--config")
        .arg(repository().join(CONFIGURATION));
    Console::start(command)
}

/// Makes completed and failed records.
pub async fn tell(story: &mut Story) -> Case {
    story
        .page
        .chapter("A payment succeeds, and its retry gets the same response");
    let order = pay("/payments", "order-1", 1200);
    let first = story.play(&order, Executed(201), 1).await;
    story.play(&order, Replayed(&first), 1).await;

    story
        .page
        .chapter("A client disconnects during its payment");
    leave_and_retry(story, "order-2", 600).await;

    story
        .page
        .chapter("A handler charges the card and then fails");
    let request = pay("/payments/charge-then-fail", "order-3", 4900);
    story.play(&request, Executed(500), 1).await;
    story.decided(&request).await;
    let refusal = story
        .play(&request, Refused(424, "failed", Some("status")), 1)
        .await;
    Case {
        request,
        refusal,
        payment: story.service.latest_payment(),
    }
}

impl Case {
    /// Does what the invitation asks of the user.
    pub async fn resolve(&self, story: &mut Story, console: &Console) {
        story.page.chapter(
            "An operator pastes the 424 into the console, and enters the payment of the ledger",
        );
        let operator = Operator::sign_in(console.url()).await;
        let body = self.payment.to_string();
        let record = operator.find(&self.refusal.text()).await;

        let fields = [
            ("action", "resolve"),
            ("by", "demo"),
            ("note", "the ledger has the charge"),
            ("status", "201"),
            ("headers", "content-type: application/json"),
            ("body", &body),
        ];
        let status = operator.change(&record, &fields).await.response.status;
        let difference = (status != 200).then(|| format!("the console answered {status}"));
        story.page.verdict(
            &format!("audit lines: {}", json!(console.audit_lines())),
            difference.as_slice(),
        );

        let entered = Response {
            status: 201,
            body: body.into_bytes(),
            ..Response::default()
        };
        story.play(&self.request, Replayed(&entered), 1).await;
    }

    pub fn invitation(&self, envoy: &Proxy, console: &Console) -> String {
        let Request {
            path,
            authority,
            headers,
            body,
            ..
        } = &self.request;
        let text = String::from_utf8_lossy;
        let headers: String = headers
            .iter()
            .flat_map(|(name, value)| {
                [
                    " -H '".into(),
                    text(name),
                    ": ".into(),
                    text(value),
                    "'".into(),
                ]
            })
            .collect();

        format!(
            "1. Open the console:\n\n  {url}\n\n\
             2. Paste this client's 424 into the search field, which opens its record:\n\n  {refusal}\n\n\
             3. The service's ledger has the charge, so resolve the record with:\n\n  \
             Status   201\n  Headers  content-type: application/json\n  Body     {payment}\n\n\
             4. Retry as the client. It gets 424 before the resolution, and 201 after it:\n\n  \
             curl -i http://{addr}{path} -H 'Host: {authority}'{headers} -d '{body}'\n\n\
             For another record, ask the ledger with its request id:\n\n  curl http://{addr}/ledger/REQUEST_ID",
            url = console.url(),
            refusal = self.refusal.text(),
            payment = self.payment,
            addr = envoy.addr,
            body = text(body),
        )
    }
}

/// Sends payments, retries and mistakes for the chart, keeps a payment running, and prints the
/// console's audit lines.
pub async fn trickle(envoy: Proxy, console: Console) {
    let (mut printed, mut running) = (0, VecDeque::new());
    for round in 0..=u32::MAX {
        if round.is_multiple_of(10) {
            // The oldest has been answered by now.
            running.truncate(3);
            running.push_front(
                envoy
                    .begin(&pay(SLOW, &format!("slow-{round}"), 2500))
                    .await,
            );
        }
        let key = format!("trickle-{round}");

        // Each round pays. Every third also retries, and every seventh reuses the key for another
        // amount.
        for (amount, every) in [(100, 1), (100, 3), (999, 7)] {
            if round.is_multiple_of(every) {
                envoy.ask(&pay("/payments", &key, amount)).await;
            }
        }

        for line in console.audit_lines().iter().skip(printed) {
            println!("\n{line}");
            printed += 1;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
