//! Helpers that send requests through Envoy and check each response and execution count.

use std::collections::BTreeMap;

use serde_json::json;
use testkit::{PATIENCE, Protocol, Request, Response, burst, eventually, poll_until};

use crate::page::Page;
use crate::proxy::Proxy;
use crate::service::Service;

pub enum Expected<'a> {
    /// A response from the service with this status.
    Executed(u16),
    /// An earlier response, byte for byte.
    Replayed(&'a Response),
    /// The filter's refusal: status, type and reason.
    Refused(u16, &'static str, Option<&'static str>),
}

/// A service behind an Envoy.
pub struct Story {
    pub service: Service,
    pub envoy: Proxy,
    pub page: Page,
    /// How often the service ran for each caller and key.
    runs: BTreeMap<[String; 2], usize>,
}

/// A payment by alice.
pub fn pay(path: &str, key: &str, amount: u32) -> Request {
    Request::post(path)
        .key(key)
        .json(&json!({"amount": amount}))
}

impl Story {
    pub fn new(service: Service, envoy: Proxy) -> Self {
        Self {
            service,
            envoy,
            page: Page::new(),
            runs: BTreeMap::new(),
        }
    }

    /// Sends a request, and checks the response and how often its key has run by then.
    pub async fn play(
        &mut self,
        request: &Request,
        expected: Expected<'_>,
        runs: usize,
    ) -> Response {
        self.page.request(request, 1);
        let response = self.envoy.ask(request).await;
        self.check(request, &response, expected, runs);
        response
    }

    /// Retries a request unseen until its outcome is stored, and returns the first answer that is
    /// not 409.
    pub async fn decided(&self, request: &Request) -> Response {
        let decided =
            async || Some(self.envoy.ask(request).await).filter(|answer| answer.status != 409);
        poll_until(PATIENCE, "the outcome is stored", decided).await
    }

    /// Sends concurrent duplicates and returns the executed response. The
    /// service waits until a duplicate waits for it, which guarantees an overlap.
    pub async fn play_duplicates(&mut self, request: &Request, count: usize) -> Response {
        self.page.request(request, count);
        self.service.hold();

        let before = self.metric("waited").await;
        let duplicates = burst(
            self.envoy.addr,
            Protocol::Http1,
            vec![request.clone(); count],
        );
        let overlap = async {
            eventually("a duplicate waits", async || {
                self.metric("waited").await > before
            })
            .await;
            self.service.let_go();
        };
        let (responses, ()) = tokio::join!(duplicates, overlap);

        let mut groups: [Vec<Response>; 3] = Default::default();
        for response in responses {
            let response = response.expect("a response");
            let [executed, replayed, others] = &mut groups;
            match (response.status, response.is_replay()) {
                (201, false) => executed.push(response),
                (201, true) => replayed.push(response),
                _ => others.push(response),
            }
        }

        for group in groups.iter().filter(|group| !group.is_empty()) {
            self.page
                .response(&format!("{:>2} × ", group.len()), &group[0]);
        }

        let [mut executed, replayed, others] = groups;
        let mut differences = Vec::new();
        if executed.len() != 1 || !others.is_empty() {
            differences.push("expected one execution, and a replay for all others".to_owned());
        }
        let executed = executed.pop().unwrap_or_default();
        if replayed.iter().any(|replay| replay.body != executed.body) {
            differences.push("a replay differs from the stored response".to_owned());
        }
        self.count(request, 1, differences);
        executed
    }

    fn check(
        &mut self,
        request: &Request,
        response: &Response,
        expected: Expected<'_>,
        runs: usize,
    ) {
        self.page.response("", response);
        let reason = response
            .problem_type()
            .and_then(|_| response.json()["reason"].as_str().map(str::to_owned));
        let found = (
            response.status,
            response.is_replay(),
            response.problem_type(),
            reason,
        );

        let (wanted, body) = match expected {
            Expected::Executed(status) => ((status, false, None, None), None),
            Expected::Replayed(first) => ((first.status, true, None, None), Some(&first.body)),
            Expected::Refused(status, kind, reason) => (
                (
                    status,
                    false,
                    Some(kind.to_owned()),
                    reason.map(str::to_owned),
                ),
                None,
            ),
        };

        let mut differences = Vec::new();
        if found != wanted {
            differences.push(format!(
                "expected (status, replay, refusal, reason) {wanted:?}, got {found:?}"
            ));
        }
        if body.is_some_and(|body| *body != response.body) {
            differences.push("the body differs from the stored response".to_owned());
        }
        self.count(request, runs, differences);
    }

    /// Shows and checks how often the service ran for this request's key, and that it ran for no
    /// other since.
    pub fn count(&mut self, request: &Request, runs: usize, mut differences: Vec<String>) {
        let caller = ["x-account-id", "idempotency-key"];
        let caller = caller.map(|name| request.value(name).unwrap_or_default().to_owned());
        let (found, total) = (self.service.runs(request), self.service.total_runs());
        self.runs.insert(caller, found);

        if found != runs {
            differences.push(format!("expected {runs} executions for this key"));
        } else if total != self.runs.values().sum::<usize>() {
            differences.push("the service ran for another key".to_owned());
        }
        self.page.verdict(
            &format!("service runs: {found} for this key, {total} in all"),
            &differences,
        );
    }

    async fn metric(&self, name: &str) -> u64 {
        self.envoy.metrics().await.get(name).copied().unwrap_or(0)
    }

    /// Prints the counters and returns whether all expectations were met. Prints Envoy's logs on
    /// failure.
    pub async fn conclude(&self) -> bool {
        let mut metrics = self.envoy.metrics().await;
        metrics.retain(|name, value| *value > 0 && !name.starts_with("capacity."));
        let counters: Vec<String> = metrics
            .iter()
            .map(|(name, value)| format!("{name} {value}"))
            .collect();

        let met = self.page.conclude(&counters);
        if !met {
            eprintln!("\nEnvoy's log:\n{}", self.envoy.log_text());
        }
        met
    }
}
