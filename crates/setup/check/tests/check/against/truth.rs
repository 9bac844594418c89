//! What the filter's own code does with the retry of a request. The tests beside this file check
//! the findings of `validate --against` against that.

use idempotency::config::{self, Config, Mode};
use idempotency::http::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::request::fingerprint::{FingerprintHasher, RequestDigests};
use idempotency::request::key::{StoreKey, parse_key};
use idempotency::request::key_sources::read_head;
use idempotency::request::policy::{Coverage, RouteOverride, decide_coverage};
use idempotency::request::scope::resolve_scope;
use serde_json::Value;

const BODY: &[u8] = br#"{"id": "in-body", "type": "t", "time": 1}"#;

/// The head of a request, whose body is [`BODY`].
pub struct Sample(HeaderBlock);

/// Every attribute has a value.
impl Attributes for Sample {
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
        (path != ["metadata"]).then(|| b"attested-value".to_vec())
    }
}

impl Sample {
    pub fn new(method: &str, host: &str, path: &str, key: &str) -> Self {
        let lines = [
            (":method", method),
            (":scheme", "http"),
            (":authority", host),
            (":path", path),
            ("idempotency-key", key),
            ("content-type", "application/json"),
            ("authorization", "Bearer token"),
            ("x-a", "alice"),
            ("x-b", "bob"),
        ];
        Self(HeaderBlock::from_pairs(
            lines.map(|(name, value)| (name.to_owned(), value.to_owned())),
        ))
    }

    /// The store key and the fingerprints, or `None` if no enforced rule claims the request.
    fn claim(&self, config: &Config) -> Option<(StoreKey, RequestDigests)> {
        let head = RequestHead {
            headers: &self.0,
            attributes: self,
        };
        let (method, path) = (head.method(), head.path_and_query());
        let Coverage::Covered(rule) = decide_coverage(
            &config.rules,
            method,
            &head.authority(),
            path,
            &RouteOverride::None,
        ) else {
            return None;
        };
        if rule.mode != Mode::Enforce || BODY.len() as u64 > rule.max_request_body_bytes {
            return None;
        }

        let mut hasher = FingerprintHasher::start(rule, &head);
        hasher.update_body(BODY);
        let digests = hasher.finish();

        let key = if rule.key_from.is_empty() {
            parse_key(self.0.lines(&rule.header), &rule.key)
        } else {
            read_head(rule, &head)
                .ok()?
                .key(rule, digests.found.as_ref().unwrap())
        };
        Some((
            StoreKey::under(rule, &resolve_scope(rule, &head).ok()?, &key.ok()??),
            digests,
        ))
    }

    /// Whether it gets a record under `old` that its retry under `new` doesn't find, or doesn't
    /// match.
    pub fn is_harmed(&self, old: &Config, new: &Config) -> bool {
        self.claim(old).is_some_and(|(key, first)| {
            !self.claim(new).is_some_and(|(new_key, retry)| {
                key == new_key && retry.all().any(|it| it == first.current)
            })
        })
    }
}

pub fn load(config: &Value) -> Config {
    config::load(config.to_string().as_bytes())
        .unwrap_or_else(|errors| panic!("{config}: {errors}"))
}
