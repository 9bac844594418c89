//! Records with labels in any store, made by the filter's own operations.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use idempotency::config::{self, OnAbandoned};
use idempotency::record::row::{self, Request, Writer};
use idempotency::record::{ClaimTerms, Provenance, Reason};
use idempotency::request::fingerprint::FINGERPRINT_VERSION;
use idempotency::request::key::StoreKey;
use idempotency::store::redis::Operation;
use idempotency::store::{Claim, ClaimRef};
use idempotency_records::locate::store_keys;
use idempotency_sql_store::{Key, Location, Purpose, execute};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::cli::run;
use crate::record::{LEASE, LIFE, claim_ref, failure, name};
use crate::{PATIENCE, RedisServer};

/// A caller with many records.
pub const FLOOD: &str = "secret-flood";
/// The records up to this number can be told by their names.
const LAST: u64 = 100;

pub enum Stock {
    Redis(RedisServer),
    Database(String),
}

#[derive(Clone, Copy, PartialEq)]
pub enum Is {
    Failed,
    Abandoned,
    Running,
}

#[derive(Clone)]
pub struct Record {
    pub number: u64,
    /// From which its store key is made. `None` is the shared scope.
    pub caller: Option<String>,
    pub owner: u8,
    pub is: Is,
    pub rule: &'static str,
    /// As they are stored.
    pub labels: String,
}

impl Record {
    /// A failed payment of a caller of its own.
    pub fn new(number: u64) -> Self {
        Self::for_caller(&format!("secret-caller-{number}"), number)
    }

    pub fn for_caller(caller: &str, number: u64) -> Self {
        Self::scoped(Some(caller), number)
    }

    pub fn scoped(caller: Option<&str>, number: u64) -> Self {
        let labels = json!({"key": format!("secret-key-{number}"), "caller": caller}).to_string();
        Self {
            number,
            caller: caller.map(str::to_owned),
            owner: 1,
            is: Is::Failed,
            rule: "payments",
            labels,
        }
    }

    pub fn claim_ref(&self) -> ClaimRef {
        let scope = if self.caller.is_some() {
            json!([{"header": "x-account-id"}])
        } else {
            json!("shared")
        };
        let config =
            json!({"store": {"shared_data": {}}, "rules": [{"name": "any", "scope": scope}]});
        let rule = &config::load(config.to_string().as_bytes()).unwrap().rules[0];

        let key = format!("secret-key-{}", self.number);
        let record_id = store_keys(rule, "", &key, self.caller.as_deref().as_slice())
            .pop_first()
            .unwrap();
        let byte = |at: usize| u8::from_str_radix(&record_id[2 * at..][..2], 16).unwrap();
        ClaimRef {
            key: StoreKey::from_bytes(std::array::from_fn(byte)),
            ..claim_ref(0, self.owner)
        }
    }

    pub fn name(&self) -> String {
        name(&self.claim_ref())
    }

    pub fn put(&self, redis: &RedisServer) {
        let (claim_ref, terms, provenance) = claim_of(self);
        let claim = Claim {
            key: claim_ref.key,
            terms,
            provenance: provenance.into(),
            mark: None,
        };
        redis.claim(&Operation::Claim(claim)).unwrap();
        // Only the filter's link adds the labels to a claim.
        redis.set_fields(&name(&claim_ref), &[("labels", &self.labels)]);
        if self.is == Is::Failed {
            redis.write(&claim_ref, failure()).unwrap();
        }
    }
}

pub fn name_of(number: u64) -> String {
    Record::new(number).name()
}

impl Stock {
    pub fn database(address: &str) -> Self {
        // PostgreSQL's client has a runtime of its own.
        block_in_place(|| {
            location(address)
                .serve(Purpose::Run, None)
                .unwrap()
                .engine
                .close(PATIENCE)
        });
        Self::Database(address.to_owned())
    }

    /// The value of `--store`.
    pub fn address(&self) -> String {
        match self {
            Self::Redis(redis) => redis.url(),
            Self::Database(address) => address.clone(),
        }
    }

    pub fn add(&self, records: impl IntoIterator<Item = Record>) {
        match self {
            Self::Redis(redis) => records.into_iter().for_each(|record| record.put(redis)),
            Self::Database(address) => block_in_place(|| {
                let mut backend = location(address).connect(PATIENCE).unwrap();
                for record in records {
                    let key = Key::parse(record.name().as_bytes()).unwrap();
                    for request in requests(&record) {
                        execute(&mut *backend, key.clone(), request).unwrap();
                    }
                }
            }),
        }
    }

    pub fn inspect(&self, name: &str) -> Value {
        run(&[
            "inspect",
            "--json",
            "--show-body",
            "--store",
            &self.address(),
            "--redis-key",
            name,
        ])
        .json()
    }

    pub fn forget(&self, number: u64) {
        run(&[
            "forget",
            "--yes",
            "--store",
            &self.address(),
            "--redis-key",
            &name_of(number),
        ])
        .expect(0, "");
    }

    /// The numbers of the records in these states, in order.
    pub fn numbers(&self, states: &str) -> Vec<u64> {
        let lines = run(&[
            "list",
            "--json",
            "--state",
            states,
            "--store",
            &self.address(),
        ])
        .expect(0, "")
        .lines();
        let mut numbers: Vec<_> = lines
            .iter()
            .map(|line| number_of(line["redis_key"].as_str().unwrap()))
            .collect();
        numbers.sort_unstable();
        numbers
    }
}

/// All records that Envoy has made share one number.
pub fn number_of(name: &str) -> u64 {
    static NUMBERS: LazyLock<HashMap<String, u64>> = LazyLock::new(|| {
        let all = (0..=LAST).flat_map(|it| {
            [
                Record::new(it),
                Record::for_caller(FLOOD, it),
                Record::scoped(None, it),
            ]
        });
        all.map(|record| (record.claim_ref().key.hex().to_string(), record.number))
            .collect()
    });
    NUMBERS
        .get(name.trim_start_matches("idem:"))
        .copied()
        .unwrap_or(LAST + 1)
}

fn location(address: &str) -> Location {
    Location::parse(address, "".as_ref()).unwrap()
}

fn claim_of(record: &Record) -> (ClaimRef, ClaimTerms, Provenance) {
    let claim_ref @ ClaimRef {
        owner, fingerprint, ..
    } = record.claim_ref();
    let lock_ttl = if record.is == Is::Abandoned {
        Duration::from_millis(1)
    } else {
        LEASE
    };
    let terms = ClaimTerms {
        owner,
        fingerprint,
        lock_ttl,
        record_ttl: LIFE,
        on_abandoned: OnAbandoned::Retain,
    };

    let (rule, labels) = (record.rule.to_owned(), record.labels.clone());
    (
        claim_ref,
        terms,
        Provenance {
            rule,
            trace: String::new(),
            request: "req-7".to_owned(),
            labels,
        },
    )
}

fn requests(record: &Record) -> impl Iterator<Item = Request> {
    let (
        ClaimRef {
            owner,
            fingerprint,
            attempt,
            ..
        },
        terms,
        provenance,
    ) = claim_of(record);
    let claim = row::Claim {
        terms,
        fingerprint_version: FINGERPRINT_VERSION,
        provenance,
        room_bytes: 4096,
        grace: Duration::ZERO,
        suspects_outage: false,
    };

    let writer = Writer {
        owner,
        fingerprint,
        fingerprint_version: FINGERPRINT_VERSION,
        attempt,
    };
    let fail = Request::Fail {
        writer,
        life: LIFE,
        reason: Reason::Status(500),
        error: String::new(),
    };

    [Request::Claim(claim)]
        .into_iter()
        .chain((record.is == Is::Failed).then_some(fail))
}
