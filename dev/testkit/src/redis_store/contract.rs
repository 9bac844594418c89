//! The one suite that every store has to pass, on virtual time: `virtual_time.lua` goes before each
//! script.

use std::time::Duration;

use idempotency::store::redis::script::{Script, Scripts};
use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{Claim, ClaimRef, ClaimReply, StoreError, Write, WriteReply};
use simulation::contract::suite::{self, Subject};

use super::fixture::{Worker, claim_reply, only, write_reply};
use super::{Call, VIRTUAL_TIME};
use crate::redis::RedisServer;

cases![redis_contract_tests in contract:
    redis_keeps_the_contract,
    redis_keeps_the_contract_where_every_reply_is_lost_once,
    redis_keeps_the_contract_where_it_forgets_every_script,
];

/// Loads the scripts with a virtual clock, using the hashes that Redis returns.
fn on_virtual_time(redis: &RedisServer, scripts: &Scripts) -> Scripts {
    let virtual_time = |script: Script| {
        let source: &'static str =
            Box::leak([VIRTUAL_TIME, script.source].concat().into_boxed_str());
        let sha1: &'static str =
            Box::leak(redis.command(&["SCRIPT", "LOAD", source]).into_boxed_str());
        Script { source, sha1 }
    };
    let Scripts {
        claim,
        renew,
        complete,
        fail,
        release,
        upload,
        download,
        mark,
        look_up,
    } = *scripts;
    let [
        claim,
        renew,
        complete,
        fail,
        release,
        upload,
        download,
        mark,
        look_up,
    ] = [
        claim, renew, complete, fail, release, upload, download, mark, look_up,
    ]
    .map(virtual_time);
    Scripts {
        claim,
        renew,
        complete,
        fail,
        release,
        upload,
        download,
        mark,
        look_up,
    }
}

/// The fault injected into each operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Weather {
    Fair,
    /// The first reply is lost, so each operation executes twice.
    RepliesLost,
    /// The script cache is flushed before each operation.
    ScriptsForgotten,
}

struct OverRedis<'a> {
    workers: [Worker<'a>; 2],
    turn: usize,
    clock: u64,
    weather: Weather,
}

impl<'a> OverRedis<'a> {
    fn new(redis: &'a RedisServer, call: Call, scripts: &Scripts, weather: Weather) -> Self {
        let scripts = on_virtual_time(redis, scripts);
        let mut subject = Self {
            workers: [(); 2].map(|()| Worker::with_scripts(redis, call, scripts)),
            turn: 0,
            clock: 0,
            weather,
        };
        // A realistic timestamp also tests Lua's handling of large numbers.
        subject.advance(Duration::from_millis(1_790_000_000_123));
        subject
    }

    fn run(&mut self, operation: Operation) -> Answer {
        self.turn += 1;
        let worker = &mut self.workers[self.turn % 2];
        if self.weather == Weather::ScriptsForgotten {
            worker.redis.command(&["SCRIPT", "FLUSH"]);
        }
        let ticket = worker.submit(operation);
        if self.weather == Weather::RepliesLost {
            worker.send();
            assert_eq!(worker.lose(), []);
        }
        only(worker.run_all(), ticket)
    }
}

impl Subject for OverRedis<'_> {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimReply, StoreError> {
        claim_reply(self.run(Operation::Claim(claim.clone())))
    }

    fn write(&mut self, claim_ref: &ClaimRef, write: &Write) -> Result<WriteReply, StoreError> {
        write_reply(self.run(Operation::Write(*claim_ref, write.clone())))
    }

    fn advance(&mut self, by: Duration) {
        self.clock += u64::try_from(by.as_millis()).unwrap();
        self.workers[0]
            .redis
            .command(&["SET", "clock", &self.clock.to_string()]);
    }
}

fn redis_keeps_the_contract(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    suite::run_all(&mut OverRedis::new(&redis, call, scripts, Weather::Fair));
}

/// Every store operation is safe to repeat.
fn redis_keeps_the_contract_where_every_reply_is_lost_once(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    suite::run_all(&mut OverRedis::new(
        &redis,
        call,
        scripts,
        Weather::RepliesLost,
    ));
}

fn redis_keeps_the_contract_where_it_forgets_every_script(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    suite::run_all(&mut OverRedis::new(
        &redis,
        call,
        scripts,
        Weather::ScriptsForgotten,
    ));
}
