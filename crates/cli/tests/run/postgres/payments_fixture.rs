//! One instance of `run`, and the payments that went through it.

use testkit::cli::{Running, url};
use testkit::{FakeService, Protocol, Request, Response, new_payment, retry_until};

pub struct PaymentsFixture {
    pub service: FakeService,
    pub running: Running,
    /// Each was replayed, so the store has acknowledged its result.
    paid: Vec<(Request, Response)>,
    /// Those that got 503, and have not been retried.
    refused: Vec<Request>,
}

impl PaymentsFixture {
    /// It has one payment already.
    pub async fn open(store: &str) -> Self {
        let service = FakeService::start().await;
        let running =
            Running::start(&url(&service), &["--store", store, "--scope", "shared"]).await;
        let mut fixture = Self {
            service,
            running,
            paid: Vec::new(),
            refused: Vec::new(),
        };
        fixture.pay(new_payment("/pay").1).await;
        fixture
    }

    /// Retries until the answer is neither 503 nor 409.
    pub async fn decided(&self, request: &Request) -> Response {
        let is_final = |answer: &Response| ![409, 503].contains(&answer.status);
        let (answer, _) = retry_until(self.running.addr, Protocol::Http1, request, is_final).await;
        answer
    }

    /// Sends a request that must run, and whose retry must be a replay.
    pub async fn pay(&mut self, request: Request) {
        let first = self.decided(&request).await;
        assert!(first.ran(), "{first:?}");
        self.assert_replayed(&request, &first).await;
        self.paid.push((request, first));
    }

    pub async fn assert_replayed(&self, request: &Request, first: &Response) {
        let retry = self.decided(request).await;
        assert!(retry.replays(first), "{retry:?}");
        assert_eq!(self.executions(request), 1);
    }

    pub fn executions(&self, request: &Request) -> usize {
        self.service
            .executions_of(request.value("idempotency-key").unwrap())
    }

    pub fn first_payment(&self) -> &(Request, Response) {
        &self.paid[0]
    }

    /// The request gets 503 and doesn't run. `assert_resumes` sends it again.
    pub async fn assert_refuses(&mut self, request: Request) {
        let answer = self.running.ask(&request).await;
        assert_eq!(
            (answer.status, self.executions(&request)),
            (503, 0),
            "{answer:?}"
        );
        self.refused.push(request);
    }

    pub async fn assert_refuses_new_keys(&mut self) {
        self.assert_refuses(new_payment("/pay").1).await;
    }

    /// A new key and each refused one run once, and all earlier payments are replayed.
    pub async fn assert_resumes(&mut self) {
        self.pay(new_payment("/pay").1).await;
        for request in std::mem::take(&mut self.refused) {
            self.pay(request).await;
        }
        for (request, first) in &self.paid {
            self.assert_replayed(request, first).await;
        }
    }
}
