//! Servers that are full of records: copies of one record in each state, which the filter's scripts
//! have written.

use std::rc::Rc;
use std::time::Duration;

use idempotency::config::RecordFormat;
use idempotency::record::Provenance;
use idempotency::store::redis::Operation;
use idempotency::store::redis::resp::{self, encode_command};

use testkit::record::{self, LIFE, PREFIX};
use testkit::redis_cluster::{SHARDS, SLOTS, slot_of};
use testkit::{RedisCluster, RedisServer, unique_key};

use crate::{Fallible, wait};

/// The states as the overview names them, and how many of a thousand records have each.
const MIX: [(&str, u64); 4] = [
    ("failed", 10),
    ("abandoned", 1),
    ("running", 1),
    ("completed", 988),
];
/// The records of one pipeline.
const BATCH: u64 = 10_000;

pub enum Servers {
    One(RedisServer),
    Cluster(RedisCluster),
}

pub struct Stock {
    pub servers: Servers,
    pub records: u64,
}

impl Servers {
    pub fn one() -> Self {
        Self::One(RedisServer::without_aof())
    }

    pub fn cluster() -> Self {
        Self::Cluster(wait(RedisCluster::start(&[])))
    }

    /// The options that lead the command to these servers.
    pub fn options(&self) -> Vec<String> {
        let mut options = vec!["--redis".to_owned(), self.primaries()[0].url()];
        if matches!(self, Self::Cluster(_)) {
            options.push("--cluster".to_owned());
        }
        options
    }

    /// In the order of their slots.
    pub fn primaries(&self) -> Vec<&RedisServer> {
        match self {
            Self::One(server) => vec![server],
            Self::Cluster(cluster) => cluster.nodes[..SHARDS]
                .iter()
                .map(|node| node.blocking())
                .collect(),
        }
    }
}

impl Stock {
    pub fn fill(servers: Servers, format: RecordFormat, records: u64) -> Fallible<Self> {
        let source = RedisServer::without_aof().writing(format);
        let originals = (0..)
            .zip(MIX)
            .map(|(number, (state, _))| original(&source, number, state));
        let originals = originals.collect::<Fallible<Vec<_>>>()?;

        let (primaries, life) = (servers.primaries(), LIFE.as_millis().to_string());
        for first in (0..records).step_by(usize::try_from(BATCH)?) {
            let mut pipelines = vec![Vec::new(); primaries.len()];
            for number in first..records.min(first + BATCH) {
                let key = key(number);
                let slot = slot_of(key.as_bytes());
                let owner = (1..primaries.len())
                    .filter(|at| at * SLOTS / primaries.len() <= slot)
                    .count();
                let command = [
                    b"RESTORE",
                    key.as_bytes(),
                    life.as_bytes(),
                    &originals[state_of(number)],
                ];
                encode_command(&mut pipelines[owner], &command);
            }

            for (primary, pipeline) in primaries.iter().zip(pipelines) {
                let replies = String::from_utf8(primary.call(&pipeline))?;
                if let Some(error) = replies.lines().find(|reply| *reply != "+OK") {
                    return Err(format!("RESTORE: {error}").into());
                }
            }
        }
        Ok(Self { servers, records })
    }

    pub fn failed_keys(&self) -> Vec<String> {
        let failed = (0..self.records).filter(|number| state_of(*number) == 0);
        failed.map(key).collect()
    }

    /// How many records have each state.
    pub fn counts(&self) -> [(&'static str, u64); MIX.len()] {
        let mut counts = MIX.map(|(state, _)| (state, 0));
        (0..self.records).for_each(|number| counts[state_of(number)].1 += 1);
        counts
    }
}

/// A record's key in Redis. The first ten records are failed.
pub fn key(number: u64) -> String {
    let mut random = fastrand::Rng::with_seed(number);
    format!("{PREFIX}{:032x}{:032x}", random.u128(..), random.u128(..))
}

/// An index into [`MIX`].
fn state_of(number: u64) -> usize {
    let ends = MIX.iter().scan(0, |end, (_, share)| {
        *end += share;
        Some(*end)
    });
    ends.take_while(|end| *end <= number % 1000).count()
}

/// Writes a payment's record, and returns its `DUMP`.
fn original(redis: &RedisServer, number: u64, state: &str) -> Fallible<Vec<u8>> {
    let claim_ref = record::claim_ref(number, 1);
    let mut claim = record::claim_for(
        &claim_ref,
        if state == "abandoned" {
            Duration::from_millis(1)
        } else {
            LIFE
        },
    );
    if let Operation::Claim(claim) = &mut claim {
        let trace = unique_key().replace('-', "");
        claim.provenance = Rc::new(Provenance {
            rule: "payments".to_owned(),
            trace,
            request: unique_key(),
            labels: String::new(),
        });
    }
    redis
        .claim(&claim)
        .map_err(|fault| format!("{state}: {fault:?}"))?;

    let end = match state {
        "failed" => Some(record::failure()),
        "completed" => Some(record::completion(include_bytes!(
            "../../../samples/payment.json"
        ))),
        _ => None,
    };
    end.map(|end| redis.write(&claim_ref, end))
        .transpose()
        .map_err(|fault| format!("{state}: {fault:?}"))?;

    let mut command = Vec::new();
    encode_command(&mut command, &["DUMP", &record::name(&claim_ref)]);
    let reply = redis.call(&command);
    let Ok((resp::Value::Bulk(dump), _)) = resp::decode(&reply) else {
        return Err(format!("DUMP: {}", reply.escape_ascii()).into());
    };
    Ok(dump.to_vec())
}
