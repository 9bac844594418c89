//! A worker on each of the two stores, for scenarios that follow one key from its first request to
//! a retry.
//!
//! The stores are the embedded one and a simulated Redis. This file has no test of its own.

use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use crate::configuration;
use crate::redis::Redis;

pub struct Scenario {
    pub proxy: Proxy,
    /// Unused with the embedded store.
    redis: Redis,
    pub is_on_redis: bool,
    request: Request,
    /// The first request, which the service has.
    pub first: StreamId,
}

impl Scenario {
    /// Sends `request` under this rule, once for each store.
    pub fn each(rule: &Value, request: &Request) -> [Self; 2] {
        Self::each_with(&json!({}), rule, request)
    }

    /// Like [`Self::each`], with `top` as settings of the whole configuration.
    pub fn each_with(top: &Value, rule: &Value, request: &Request) -> [Self; 2] {
        [false, true].map(|is_on_redis| {
            let mut whole = configuration(top, rule);
            if is_on_redis {
                whole["store"] = json!({"redis": {"cluster": "redis-link"}});
            }
            let (mut proxy, mut redis) = (Proxy::new(&Memory::default(), &whole), Redis::default());
            let first = proxy.send(request);
            redis.serve(&mut proxy);
            Self {
                proxy,
                redis,
                is_on_redis,
                request: request.clone(),
                first,
            }
        })
    }

    /// Lets the store answer.
    pub fn serve(&mut self) {
        self.redis.serve(&mut self.proxy);
    }

    /// Asserts that a retry `runs`, or that the service has run only once and the retry is
    /// `replayed`, gets `response-not-kept`, or is refused as `failed.REASON`.
    #[track_caller]
    pub fn assert_retry(&mut self, expected: &str, case: &str) -> StreamId {
        self.serve();
        let id = self.proxy.send(&self.request);
        self.serve();

        let found = match self.proxy.received.get(&id) {
            // A retry without an answer has gone to the service.
            None => "runs".to_owned(),
            Some(answer) => {
                match (
                    answer.line("x-idempotency-refusal"),
                    answer.line("idempotent-replayed"),
                ) {
                    (Some("failed"), _) => {
                        // The reason is the word `failed.REASON` in the first request's access log.
                        let log = self.proxy.log(self.first);
                        log.split(' ')
                            .find_map(|word| word.split('=').find(|it| it.starts_with("failed.")))
                            .unwrap_or(log)
                            .to_owned()
                    }
                    (Some(refusal), _) => refusal.to_owned(),
                    (None, Some("true")) => "replayed".to_owned(),
                    (None, _) => format!("{answer:?}"),
                }
            }
        };

        let runs = if expected == "runs" { 2 } else { 1 };
        let context = format!("{case}, on Redis: {}", self.is_on_redis);
        assert_eq!(
            (found.as_str(), self.proxy.executions.len()),
            (expected, runs),
            "{context}"
        );
        id
    }
}
