//! What retries with new tokens get from any proxies that share a store, under the scope
//! `authorization`.

use std::net::SocketAddr;

use crate::{
    Barrier, Behaviour, FakeService, PATIENCE, Protocol, Reply, Request, Response, all_at_once,
    new_payment, retry_until, send_once, unique_key,
};

/// How many tokens race for one key.
const RACERS: usize = 8;

pub fn with_token(request: &Request, token: &str) -> Request {
    let request = request.clone().without("authorization");
    request.header("authorization", format!("Bearer {token}"))
}

/// Asserts that `response` refuses a retry whose first request has got this status.
#[track_caller]
pub fn assert_other_credential(response: &Response, first_status: u16) {
    assert_eq!(
        response.kind(),
        crate::refusal(424, "failed"),
        "{response:?}"
    );

    let problem = response.json();
    assert_eq!(problem["reason"], "other_credential", "{problem}");
    assert_eq!(problem["original_status"], first_status, "{problem}");
    assert!(problem.get("record").is_none(), "{problem}");
}

/// Proxies in front of one service.
pub struct Credentials<'a> {
    pub proxies: &'a [SocketAddr],
    pub service: &'a FakeService,
    /// The paths that are used begin with it.
    pub prefix: &'a str,
    /// The embedded store keeps no request IDs.
    pub has_request_ids: bool,
}

impl Credentials<'_> {
    pub async fn assert_all(&self) {
        for status in [201, 500] {
            self.assert_new_token_is_refused(status).await;
        }
        for status in [401, 403] {
            self.assert_one_better_token_pays(status).await;
        }
        self.assert_callers_with_a_plain_key_are_apart().await;
    }

    /// Sends a request to the proxy of this number, until it is neither in flight nor refused for
    /// the store.
    async fn ask(&self, number: usize, request: &Request) -> Response {
        let proxy = self.proxies[number % self.proxies.len()];
        let is_final = |response: &Response| !matches!(response.status, 409 | 503);
        retry_until(proxy, Protocol::Http1, request, is_final)
            .await
            .0
    }

    fn new_path(&self) -> String {
        format!("{}/{}", self.prefix, unique_key())
    }

    async fn assert_new_token_is_refused(&self, status: u16) {
        let path = self.new_path();
        self.service
            .respond(&path, Reply::status(status).chunk("private"));
        let (key, payment) = new_payment(&path);
        let first = self.ask(0, &with_token(&payment, "old")).await;
        assert_eq!(first.status, status);

        for (number, token) in ["new", "newer", "new"].into_iter().enumerate() {
            let retry = self.ask(number + 1, &with_token(&payment, token)).await;
            assert_other_credential(&retry, status);
            assert!(!retry.text().contains("private"));

            if self.has_request_ids {
                let runs = self.service.runs_of(&key);
                assert_eq!(
                    retry.json()["request_id"].as_str(),
                    runs[0].header("x-request-id")
                );
            }
        }

        let again = self.ask(1, &with_token(&payment, "old")).await;
        assert_eq!(again.replays(&first), status == 201);
        assert_eq!(self.service.executions_of(&key), 1);
    }

    /// The first token gets `status`, and then many others race.
    async fn assert_one_better_token_pays(&self, status: u16) {
        let (path, barrier) = (self.new_path(), Barrier::new());
        let held = barrier.clone();
        let answer = move |seen: crate::Seen, _| {
            let is_weak = seen.header("authorization") == Some("Bearer weak");
            let reply = if is_weak {
                Reply::status(status)
            } else {
                Reply::status(201).wait(&held).chunk("paid")
            };
            async { reply }
        };
        self.service.on(&path, Behaviour::func(answer));

        let (key, payment) = new_payment(&path);
        let weak = send_once(
            self.proxies[0],
            Protocol::Http1,
            &with_token(&payment, "weak"),
        )
        .await;
        assert_eq!(weak.unwrap().status, status);

        let requests: Vec<_> = (0..RACERS)
            .map(|number| with_token(&payment, &format!("better-{number}")))
            .collect();
        let race = all_at_once(
            requests
                .iter()
                .enumerate()
                .map(|(number, request)| self.ask(number, request)),
        );
        let finish = async {
            barrier.wait_arrived(1, PATIENCE).await;
            barrier.open();
        };
        let (responses, ()) = tokio::join!(race, finish);

        let refused: Vec<_> = responses
            .iter()
            .filter(|response| response.status != 201)
            .collect();
        refused
            .iter()
            .for_each(|response| assert_other_credential(response, 201));
        assert_eq!(
            (refused.len(), self.service.executions_of(&key)),
            (RACERS - 1, 2)
        );
    }

    async fn assert_callers_with_a_plain_key_are_apart(&self) {
        let path = self.new_path();
        let order = Request::post(&path).key("order-42").body("amount=1");

        for number in 0..2 {
            assert!(
                self.ask(number, &with_token(&order, &unique_key()))
                    .await
                    .ran()
            );
        }
        assert_eq!(self.service.executions(|seen| seen.path == path), 2);
    }
}
