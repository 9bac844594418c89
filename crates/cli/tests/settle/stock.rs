//! Records with labels in any store, made by the filter's own operations.

use std::time::Duration;

use idempotency::config::OnAbandoned;
use idempotency::record::row::{self, Request, Writer};
use idempotency::record::{ClaimTerms, Provenance, Reason};
use idempotency::request::fingerprint::FINGERPRINT_VERSION;
use idempotency::store::redis::Operation;
use idempotency::store::{Claim, ClaimRef};
use idempotency_sql_store::{Key, Location, Purpose, execute};
use serde_json::{Value, json};
use testkit::record::{LEASE, LIFE, claim_ref, failure, name};
use testkit::{PATIENCE, RedisServer};
use tokio::task::block_in_place;

use crate::records::command::run;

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
    pub owner: u8,
    pub is: Is,
    pub rule: &'static str,
    /// As they are stored.
    pub labels: String,
}

impl Record {
    /// A failed payment of a caller of its own.
    pub fn new(number: u64) -> Self {
        Self::of(&format!("secret-caller-{number}"), number)
    }

    pub fn of(caller: &str, number: u64) -> Self {
        let labels = json!({"key": format!("secret-key-{number}"), "caller": caller}).to_string();
        Self { number, owner: 1, is: Is::Failed, rule: "payments", labels }
    }
}

pub fn name_of(number: u64) -> String {
    name(&claim_ref(number, 1))
}

impl Stock {
    pub fn database(address: &str) -> Self {
        // PostgreSQL's client has a runtime of its own.
        block_in_place(|| location(address).serve(Purpose::Run, None).unwrap().engine.close(PATIENCE));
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
            Self::Redis(redis) => records.into_iter().for_each(|record| {
                let (claim_ref, terms, provenance) = claim_of(&record);
                let claim = Claim { key: claim_ref.key, terms, provenance: provenance.into() };
                redis.claim(&Operation::Claim(claim)).unwrap();
                // Only the filter's link adds the labels to a claim.
                redis.set_fields(&name(&claim_ref), &[("labels", &record.labels)]);
                if record.is == Is::Failed {
                    redis.write(&claim_ref, failure()).unwrap();
                }
            }),
            Self::Database(address) => block_in_place(|| {
                let mut backend = location(address).connect(PATIENCE).unwrap();
                for record in records {
                    let key = Key::parse(name_of(record.number).as_bytes()).unwrap();
                    for request in requests(&record) {
                        execute(&mut *backend, key.clone(), request).unwrap();
                    }
                }
            }),
        }
    }

    pub fn inspect(&self, number: u64) -> Value {
        run(&[
            "inspect",
            "--json",
            "--show-body",
            "--store",
            &self.address(),
            "--redis-key",
            &name_of(number),
        ])
        .json()
    }

    pub fn forget(&self, number: u64) {
        run(&["forget", "--yes", "--store", &self.address(), "--redis-key", &name_of(number)]).expect(0, "");
    }

    /// The numbers of the records in these states, in order.
    pub fn numbers(&self, states: &str) -> Vec<u64> {
        let lines =
            run(&["list", "--json", "--state", states, "--store", &self.address()]).expect(0, "").lines();
        let mut numbers: Vec<_> =
            lines.iter().map(|line| number_of(line["redis_key"].as_str().unwrap())).collect();
        numbers.sort_unstable();
        numbers
    }
}

pub fn number_of(name: &str) -> u64 {
    u64::from_str_radix(&name.trim_start_matches("idem:")[..16], 16).unwrap()
}

fn location(address: &str) -> Location {
    Location::parse(address, "".as_ref()).unwrap()
}

fn claim_of(record: &Record) -> (ClaimRef, ClaimTerms, Provenance) {
    let claim_ref @ ClaimRef { owner, fingerprint, .. } = claim_ref(record.number, record.owner);
    let lock_ttl = if record.is == Is::Abandoned { Duration::from_millis(1) } else { LEASE };
    let terms =
        ClaimTerms { owner, fingerprint, lock_ttl, record_ttl: LIFE, on_abandoned: OnAbandoned::Retain };
    let (rule, labels) = (record.rule.to_owned(), record.labels.clone());
    (claim_ref, terms, Provenance { rule, trace: String::new(), request: "req-7".to_owned(), labels })
}

fn requests(record: &Record) -> impl Iterator<Item = Request> {
    let (ClaimRef { owner, fingerprint, attempt, .. }, terms, provenance) = claim_of(record);
    let claim = row::Claim {
        terms,
        fingerprint_version: FINGERPRINT_VERSION,
        provenance,
        room: 4096,
        grace: Duration::ZERO,
        suspects_outage: false,
        reads_request_id: true,
    };
    let writer = Writer { owner, fingerprint, fingerprint_version: FINGERPRINT_VERSION, attempt };
    let fail = Request::Fail { writer, life: LIFE, reason: Reason::Status(500), error: String::new() };
    [Request::Claim(claim)].into_iter().chain((record.is == Is::Failed).then_some(fail))
}
