//! A database filled with records by sending requests through the engine.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::OnAbandoned;
use idempotency::record::row::{Claim, Reply, Request, Writer};
use idempotency::record::{ClaimTerms, Provenance, Reason};
use idempotency::request::fingerprint::FINGERPRINT_VERSION;
use idempotency::store::ClaimRef;
use idempotency_sql_store::{Batches, Job, Key, Location, Purpose, execute};

use super::{Ended, run};
use crate::PATIENCE;
use crate::record::{LEASE, LIFE, claim_ref, name, response};

pub const ACCEPT_LOSS: &str = "To accept the loss instead, run `";

pub struct Database {
    /// The value of `--store`.
    pub address: String,
    location: Location,
}

impl Database {
    pub fn create(address: &str) -> Self {
        let location = Location::parse(address, "".as_ref()).unwrap();
        location
            .serve(Purpose::Run, None)
            .unwrap()
            .engine
            .close(PATIENCE);
        Self {
            address: address.to_owned(),
            location,
        }
    }

    pub fn arguments<'a>(&'a self, arguments: &[&'a str]) -> Vec<&'a str> {
        [arguments, &["--store", &self.address]].concat()
    }

    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> Ended {
        let ended = run(&self.arguments(arguments));
        let all = format!("{}{}", ended.out, ended.err);
        assert!(
            !all.contains("Redis") && !all.contains("REDIS"),
            "{ended:#?}"
        );
        ended
    }

    pub fn execute(&self, name: &str, request: Request) -> Reply {
        let key = Key::parse(name.as_bytes()).unwrap();
        execute(&mut *self.location.connect(PATIENCE).unwrap(), key, request).unwrap()
    }

    /// Applies the requests to the key of this number, and returns its name.
    pub fn make(&self, number: u64, requests: impl IntoIterator<Item = Request>) -> String {
        let name = name(&claim_ref(number, 1));
        for request in requests {
            self.execute(&name, request);
        }
        name
    }

    pub fn in_flight(&self, number: u64) -> String {
        self.make(number, [claim(1, LEASE)])
    }

    pub fn abandoned(&self, number: u64) -> String {
        self.make(number, [claim(1, Duration::ZERO)])
    }

    pub fn failed(&self, number: u64) -> String {
        self.make(number, [claim(1, LEASE), fail(LIFE)])
    }

    pub fn completed(&self, number: u64, body: &[u8]) -> String {
        self.make(number, [claim(1, LEASE), complete(body)])
    }

    pub fn complete_all(&self, numbers: impl Iterator<Item = u64>) {
        let job = |number| Job {
            key: Key::parse(name(&claim_ref(number, 1)).as_bytes()).unwrap(),
            request: complete(b"paid"),
            not_after: Timestamp::from_millis(u64::MAX),
            mark: None,
        };
        let (jobs, mut backend) = (
            numbers.map(job).collect::<Vec<_>>(),
            self.location.connect(PATIENCE).unwrap(),
        );
        Batches::default()
            .run(&mut *backend, &jobs, &mut |_, answer| {
                assert_eq!(answer.unwrap().0, Reply::Applied)
            })
            .unwrap();
    }
}

pub fn claim(owner: u8, lock_ttl: Duration) -> Request {
    let ClaimRef {
        owner, fingerprint, ..
    } = claim_ref(0, owner);
    Request::Claim(Claim {
        terms: ClaimTerms {
            owner,
            fingerprint,
            lock_ttl,
            record_ttl: LIFE,
            on_abandoned: OnAbandoned::Takeover,
        },
        fingerprint_version: FINGERPRINT_VERSION,
        provenance: Provenance {
            rule: "payments".into(),
            trace: String::new(),
            request: "req-7".into(),
            labels: String::new(),
        },
        room_bytes: 4096,
        grace: Duration::ZERO,
        suspects_outage: false,
    })
}

pub fn writer() -> Writer {
    let ClaimRef {
        owner,
        fingerprint,
        attempt,
        ..
    } = claim_ref(0, 1);
    Writer {
        owner,
        fingerprint,
        fingerprint_version: FINGERPRINT_VERSION,
        attempt,
    }
}

pub fn complete(body: &[u8]) -> Request {
    Request::Complete {
        writer: writer(),
        life: LIFE,
        response: response(body),
    }
}

pub fn fail(life: Duration) -> Request {
    Request::Fail {
        writer: writer(),
        life,
        reason: Reason::Status(500),
        error: String::new(),
    }
}

/// Runs the command with which, as the `log` of `run` says, a user accepts the loss of a store.
pub fn accept_loss(log: &str) {
    let (_, rest) = log.split_once(ACCEPT_LOSS).expect(log);
    let (line, _) = rest.split_once('`').unwrap();
    let shell = std::process::Command::new("sh").args(["-c", line]).status();
    assert!(shell.unwrap().success(), "{line}");
}
