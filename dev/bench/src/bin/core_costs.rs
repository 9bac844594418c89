//! Repeats one core operation for the section `callgrind`. Subtracting the instruction counts of
//! two runs of different length cancels the startup cost.
//!
//! `core_costs OPERATION TIMES`

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a program that ends at the first mistake, and knows its own data"
)]

use std::hint::black_box;
use std::rc::Rc;
use std::time::Duration;

use idempotency::cas::MemoryCas;
use idempotency::clock::Timestamp;
use idempotency::config::{self, Config, OnAbandoned, Rule};
use idempotency::http::authority::Authority;
use idempotency::http::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::record::{ClaimTerms, Owner};
use idempotency::request::fingerprint::{Fingerprint, FingerprintHasher, RequestDigests};
use idempotency::request::key::{StoreKey, parse_key};
use idempotency::request::policy::{Coverage, RouteOverride, RuleIndex, decide_coverage};
use idempotency::request::scope::resolve_scope;
use idempotency::response::replay::replay;
use idempotency::store::embedded::SharedDataStore;
use idempotency::store::{Claim, ClaimRef, ClaimReply, Store, Write, WriteReply};

struct NoAttributes;

impl Attributes for NoAttributes {
    fn attribute(&self, _path: &[&str]) -> Option<Vec<u8>> {
        None
    }
}

struct Core {
    config: Config,
    store: SharedDataStore<MemoryCas>,
    headers: HeaderBlock,
    now: Timestamp,
}

impl Core {
    fn new() -> Self {
        let config = config::load(
            br#"{"store": {"shared_data": {}}, "rules": [{"name": "bench", "scope": [{"header": "x-account-id"}]}]}"#,
        )
        .unwrap();
        let config::StoreConfig::SharedData(settings) = &config.store else {
            return Self::new();
        };
        let store =
            SharedDataStore::open(MemoryCas::default(), "bench", settings, [0; 16]).unwrap();

        let headers = HeaderBlock::from_pairs([
            (":method", "POST"),
            (":authority", "api.example.com"),
            (":path", "/pay?order=17&currency=EUR"),
            ("x-account-id", "bench"),
            (
                "idempotency-key",
                "\"8e03978e-40d5-43e8-bc93-6894a57f9324\"",
            ),
            ("content-type", "application/json"),
            ("user-agent", "bench/1.0"),
            ("accept", "*/*"),
        ]);

        Self {
            config,
            store,
            headers,
            now: Timestamp::from_millis(1_000_000),
        }
    }

    fn rule(&self) -> &Rule {
        &self.config.rules[0]
    }

    fn head(&self) -> RequestHead<'_> {
        RequestHead {
            headers: &self.headers,
            attributes: &NoAttributes,
        }
    }

    fn key(&self) -> StoreKey {
        let key = parse_key(self.headers.lines("idempotency-key"), &self.rule().key)
            .unwrap()
            .unwrap();
        let scope = resolve_scope(self.rule(), &self.head()).unwrap();
        StoreKey::derive("", &scope, &key)
    }

    fn fingerprint(&self, body: &[u8]) -> RequestDigests {
        let mut hasher = FingerprintHasher::start(&self.config.rules[0], &self.head());
        // Envoy delivers the body in chunks.
        for chunk in body.chunks(16 << 10) {
            hasher.update_body(chunk);
        }
        hasher.finish()
    }

    fn claim_ref(number: u32) -> ClaimRef {
        let mut key = [0; 32];
        // SplitMix64 spreads keys like a hash, but cheaply.
        let mut state = u64::from(number);
        for bytes in key.as_chunks_mut::<8>().0 {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut mixed = state;
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            bytes.copy_from_slice(&(mixed ^ (mixed >> 31)).to_be_bytes());
        }

        let mut owner = [7; 16];
        owner[..4].copy_from_slice(&number.to_be_bytes());
        ClaimRef {
            key: StoreKey::from_bytes(key),
            owner: Owner::from_bytes(owner),
            fingerprint: Fingerprint::from_bytes([1; 32]),
            attempt: 1,
        }
    }

    fn claim(&mut self, claim_ref: &ClaimRef) -> ClaimReply {
        let terms = ClaimTerms {
            owner: claim_ref.owner,
            fingerprint: claim_ref.fingerprint,
            lock_ttl: Duration::from_secs(60),
            record_ttl: Duration::from_secs(86_400),
            on_abandoned: OnAbandoned::Takeover,
        };

        self.store
            .claim(
                &Claim {
                    key: claim_ref.key,
                    terms,
                    provenance: Default::default(),
                    mark: None,
                },
                self.now,
            )
            .unwrap()
    }

    fn complete(&mut self, claim_ref: &ClaimRef) {
        let lines: [(&[u8], &[u8]); 2] = [
            (b"content-type", b"application/json"),
            (b"location", b"/payments/pay-17"),
        ];
        let mut encoder = ResponseEncoder::begin(201, lines, None).unwrap();
        encoder.push(&[b'a'; 200]);

        let write = Write::Complete {
            response: Rc::from(encoder.finish()),
            record_ttl: Duration::from_secs(86_400),
        };
        assert_eq!(
            self.store.write(claim_ref, &write, self.now).unwrap(),
            WriteReply::Applied
        );
    }
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let (operation, times) = (
        arguments.next().unwrap(),
        arguments.next().unwrap().parse::<u32>().unwrap(),
    );
    let mut core = Core::new();

    if let Some(size) = operation.strip_prefix("fingerprint-") {
        let body = vec![b'x'; size.parse().unwrap()];
        for _ in 0..times {
            black_box(core.fingerprint(black_box(&body)));
        }
        return;
    }

    match operation.as_str() {
        // The last of a hundred rules covers the request.
        "match" => {
            let rules: Vec<String> = (1..=100)
                .map(|number| {
                    format!(
                        r#"{{"name": "r{number}", "scope": "shared", "match": {{"path": {{"prefix": "/v{number}/payments"}}}}}}"#
                    )
                })
                .collect();
            let text = format!(
                r#"{{"store": {{"shared_data": {{}}}}, "rules": [{}]}}"#,
                rules.join(",")
            );
            let rules = config::load(text.as_bytes()).unwrap().rules;
            let index = RuleIndex::new(&rules);

            let authority = Authority::parse(b"api.example.com", b"https");
            for _ in 0..times {
                let path = black_box(&b"/v100/payments/17?currency=EUR"[..]);
                let rules = index
                    .candidates(&rules, b"POST", path, &RouteOverride::None)
                    .unwrap();
                let covered =
                    decide_coverage(rules, b"POST", &authority, path, &RouteOverride::None);
                assert!(matches!(covered, Coverage::Covered(_)));
            }
        }
        "key" => {
            for _ in 0..times {
                black_box(core.key());
            }
        }
        "claim" => {
            for number in 0..times {
                assert_eq!(
                    core.claim(&Core::claim_ref(number)),
                    ClaimReply::Claimed { attempt: 1 }
                );
            }
        }
        "claim-complete" => {
            for number in 0..times {
                let claim_ref = Core::claim_ref(number);
                assert_eq!(core.claim(&claim_ref), ClaimReply::Claimed { attempt: 1 });
                core.complete(&claim_ref);
            }
        }
        "conflict" | "replay" => {
            let first = Core::claim_ref(0);
            core.claim(&first);
            if operation == "replay" {
                core.complete(&first);
            }
            let again = ClaimRef {
                owner: Owner::from_bytes([9; 16]),
                ..first
            };

            for _ in 0..times {
                match core.claim(&again) {
                    ClaimReply::Completed { response, .. } => {
                        let stored = StoredResponse::decode(&response).unwrap();
                        black_box(replay(&stored, 0, core.rule(), None));
                    }
                    ClaimReply::InFlight { .. } => {}
                    reply @ (ClaimReply::Claimed { .. }
                    | ClaimReply::Abandoned { .. }
                    | ClaimReply::OtherCredential(_)
                    | ClaimReply::Failed { .. }) => {
                        eprintln!("core_costs: {operation}: {reply:?}");
                        std::process::exit(1);
                    }
                }
            }
        }
        _ => {
            eprintln!("core_costs: no operation {operation}");
            std::process::exit(2);
        }
    }
}
