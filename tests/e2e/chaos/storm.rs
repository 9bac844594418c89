//! Runs a storm: starts the processes, injects faults, and finally retries every key.
//!
//! The stages are `start`, `rage` (clients send while faults are injected) and `calm`. On Redis
//! there are two Envoys, each behind a relay that can delay and damage its traffic. On the embedded
//! store there is one Envoy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use testkit::storm::history::{
    Fault, History, KeyHistory, Life, Millis, Rest, Rule, Scenario, millis,
};
use testkit::storm::ledger::Ledger;
use testkit::*;

use super::clients::{Crowd, is_final};
use super::upstream::{MAX_KEPT, Upstream, mix};
use crate::failures::crashes::traps as traps_of;

/// The longest interval between configuration pushes.
const PUSH_PAUSE: Duration = Duration::from_secs(4);
/// The lease is renewed after a third. The rest absorbs stalls of a busy machine.
pub const LOCK_TTL: Duration = Duration::from_secs(3);
/// How long retries wait for a response that a crash has cut off: eight timeouts and the grace. It
/// exceeds the lease.
const UPLOAD_WAIT: Duration = Duration::from_secs(7);
/// Slack beyond the lease for client back-off, VM reloads and a busy machine.
const WEDGE_SLACK: Duration = Duration::from_secs(4);
/// A storm goes on until the upstream has run more often than this, because a busy machine spends
/// most of a short one on restarts.
pub const MIN_RUNS: usize = 150;
/// The number of concurrent probes after the storm.
const PROBES: usize = 32;
/// The Envoy whose link has no `redis_proxy`, so that surplus replies reach the filter.
const DIRECT: usize = 1;

/// A storm's duration and intensity.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub store: Store,
    pub seed: u64,
    pub length: Duration,
    pub workers: usize,
    pub clients: usize,
    /// The longest time between two acts.
    pub pause: Duration,
    /// The time under load before the first memory measurement.
    pub warm_up: Duration,
    pub longest_outage: Duration,
    /// The maximum delay of a Redis command.
    pub longest_delay: Duration,
    /// A client's pause between operations.
    pub leisure: Duration,
}

/// One Envoy, over all its restarts.
struct Running {
    envoy: Envoy,
    /// The relay to Redis.
    relay: Option<Relay>,
    booted: Millis,
    /// The time and the resident bytes at the end of this process's warm-up.
    warm: Option<(Millis, u64)>,
    /// Traps in the log when this process was started.
    traps_before: usize,
}

pub struct Storm {
    plan: Plan,
    rng: Rng,
    ledger: Arc<Ledger>,
    upstream: Arc<Upstream>,
    crowd: Arc<Crowd>,
    envoys: Vec<Running>,
    redis: Option<Redis>,
    /// Stops with the storm.
    _service: FakeService,
    /// The memory of each process between its warm-up and its end.
    lives: Vec<Life>,
    /// The crashes that no act has asked for.
    crashes: Vec<String>,
    pushes: u64,
    pushed_at: Instant,
    traps: usize,
}

/// What the storm does next. A `usize` is the number of an Envoy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
    Kill(usize),
    TrapAtRequest(usize),
    TrapAtResponse,
    Reload(usize),
    /// Pauses Redis briefly, or for longer than a lease.
    Pause(Duration),
    /// Kills Redis, and starts it again.
    Restart,
    Delay(usize, Duration),
    Damage(usize, Damage),
    ReplaceLink(usize),
}

impl Storm {
    pub async fn run(plan: Plan) -> History {
        let mut storm = Storm::start(plan).await;
        let clients: Vec<_> = (0..plan.clients)
            .map(|number| tokio::spawn(Arc::clone(&storm.crowd).client(number)))
            .collect();
        storm.rage().await;
        storm.crowd.stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.await.expect("a client");
        }
        storm.calm().await
    }

    async fn start(plan: Plan) -> Storm {
        let ledger = Arc::new(Ledger::default());
        let upstream = Upstream::new(plan.seed, Arc::clone(&ledger));
        let service = FakeService::start().await;
        service.on("/", upstream.behaviour());

        let redis = match plan.store {
            Store::SharedData => None,
            // Redis loses no acknowledged write.
            Store::Redis => {
                Some(Redis::start_with(&["--appendonly", "yes", "--appendfsync", "always"]).await)
            }
        };

        let count = if redis.is_some() { 2 } else { 1 };
        let mut envoys = Vec::new();
        for number in 0..count {
            let builder = Envoy::builder()
                .workers(plan.workers)
                .wasm(Wasm::TestHooks)
                .plugin(plugin(plan.store, number, 0))
                .drain_time_s(2)
                .service_addr(service.addr());
            let mut builder = with_execution(builder, &default_routes());
            let mut relay = None;
            if let Some(redis) = &redis {
                let addr = relay.insert(Relay::to(redis.addr()).await).addr();
                let link = json!({"settings": {"op_timeout": "0.2s"}});
                builder = with_link(with_direct_link(builder, "redis-direct", addr), addr, &link);
            }

            let envoy = builder.start().await;
            envoys.push(Running {
                envoy,
                relay,
                booted: ledger.clock.now(),
                warm: None,
                traps_before: 0,
            });
        }

        let crowd = Arc::new(Crowd {
            seed: plan.seed,
            ledger: Arc::clone(&ledger),
            envoys: envoys.iter().map(|running| running.envoy.addr()).collect(),
            stop: AtomicBool::new(false),
            leisure: plan.leisure,
        });

        Storm {
            plan,
            rng: Rng::new(mix(plan.seed, "faults")),
            ledger,
            upstream,
            crowd,
            envoys,
            redis,
            _service: service,
            lives: vec![],
            crashes: vec![],
            pushes: 0,
            pushed_at: Instant::now(),
            traps: 0,
        }
    }

    /// Injects faults until the deadline, using each kind once per round.
    async fn rage(&mut self) {
        let end = Instant::now() + self.plan.length;
        // The bag holds the acts that a round has yet to play. One that misses goes back into it.
        let mut bag = Vec::new();
        let mut round = 0;

        // The storm outlasts its time to finish the first round, or to reach enough runs.
        while Instant::now() < end
            || round == 1 && !bag.is_empty()
            || self.runs() <= MIN_RUNS && Instant::now() < end + PATIENCE * 2
        {
            if bag.is_empty() {
                round += 1;
                bag = self.acts(round, end);
            }

            // Let the load run, so that the next fault hits active requests.
            let meanwhile = self
                .plan
                .pause
                .mul_f64(0.2 + self.rng.below(80) as f64 / 100.0);
            self.load(meanwhile).await;
            if self.pushed_at.elapsed() >= PUSH_PAUSE {
                let envoy = self.rng.below(self.envoys.len());
                self.act(Act::Reload(envoy)).await;
            }

            let next = self.rng.below(bag.len());
            let act = bag.swap_remove(next);
            let beside = (self.rng.one_in(3) && self.redis.is_some())
                .then(|| bag.pop())
                .flatten();
            match (act, beside) {
                // Inject a second fault while Redis is paused.
                (Act::Pause(long), Some(other))
                    if !matches!(other, Act::Pause(_) | Act::Restart) =>
                {
                    let from = self.pause();
                    self.load(long / 2).await;
                    let happened = self.act(other).await;
                    self.load(long / 2).await;
                    self.resume(from);
                    bag.extend((!happened).then_some(other));
                }
                (act, beside) => {
                    let happened = self.act(act).await;
                    bag.extend(beside);
                    bag.extend((!happened).then_some(act));
                }
            }
        }

        if self.redis.is_some() {
            // Ensure one process without traps, whose gauges must return to zero.
            self.act(Act::Kill(1)).await;
        }
        self.load(LOCK_TTL / 2).await;
    }

    fn runs(&self) -> usize {
        self.ledger
            .keys()
            .values()
            .map(|key| key.executions.len())
            .sum()
    }

    /// Returns one fault of each kind. The last Envoy is killed every round and the first only
    /// early on, so that one process runs long under load.
    fn acts(&mut self, round: usize, end: Instant) -> Vec<Act> {
        let last = self.envoys.len() - 1;
        let any = |rng: &mut Rng| rng.below(last + 1);
        let mut acts = vec![
            Act::Reload(any(&mut self.rng)),
            Act::TrapAtRequest(any(&mut self.rng)),
            Act::TrapAtResponse,
        ];

        let early = end.saturating_duration_since(Instant::now()) > self.plan.length / 2;
        // With Redis the storm's end kills the last one once more.
        let kills_last = if last == 0 {
            round == 1 || early
        } else {
            round > 1
        };
        if kills_last {
            acts.push(Act::Kill(last));
        }

        if self.redis.is_some() {
            if early {
                acts.push(Act::Kill(0));
            }
            let share = |rng: &mut Rng| (1 + rng.below(100)) as f64 / 100.0;
            let longer = LOCK_TTL.mul_f64(0.8);
            let outage = longer + (self.plan.longest_outage - longer).mul_f64(share(&mut self.rng));
            acts.extend([
                Act::Pause(Duration::from_millis(300)),
                Act::Pause(outage),
                Act::Restart,
            ]);

            let delay = self.plan.longest_delay.mul_f64(share(&mut self.rng));
            acts.extend([
                Act::Delay(any(&mut self.rng), delay),
                Act::Damage(any(&mut self.rng), Damage::Torn),
                Act::Damage(any(&mut self.rng), Damage::Dropped),
                Act::Damage(any(&mut self.rng), Damage::Swapped),
                Act::Damage(DIRECT, Damage::Repeated),
                Act::ReplaceLink(0),
            ]);
        }

        if native::is_asked_for(0) {
            // The native module has no VM or link.
            acts.retain(|act| {
                !matches!(
                    act,
                    Act::TrapAtRequest(_) | Act::TrapAtResponse | Act::ReplaceLink(_)
                )
            });
        }

        acts
    }

    /// Injects a fault and returns whether it occurred. A trap may miss its VM.
    async fn act(&mut self, act: Act) -> bool {
        let from = self.ledger.clock.now();
        match act {
            Act::Kill(at) => self.kill(at).await,
            Act::TrapAtRequest(envoy) => {
                self.traps += 1;
                let key = format!("chaos-{:x}-trap-{}", self.plan.seed, self.traps);
                let before = self.traps_logged();
                self.crowd.trap(&key, envoy).await;
                // No trap occurs if the VM is down or Redis is unresponsive.
                if !self
                    .within_a_second(|storm| storm.traps_logged() > before)
                    .await
                {
                    return false;
                }
                self.ledger.happened(Fault::TrapAtRequest(envoy), from);
            }
            Act::TrapAtResponse => {
                let before = self.traps_logged();
                self.upstream.armed.store(1, Ordering::Relaxed);
                // There is no response if the client disconnects or Redis is unresponsive.
                let trapped = self
                    .within_a_second(|storm| storm.traps_logged() > before)
                    .await;
                // If it is still armed, the upstream has sent no response that traps.
                if self.upstream.armed.swap(0, Ordering::Relaxed) > 0 {
                    return false;
                }
                self.ledger.trap_was_seen();
                return trapped;
            }
            Act::Reload(envoy) => {
                self.pushes += 1;
                let plugin = plugin(self.plan.store, envoy, self.pushes);
                self.envoys[envoy]
                    .envoy
                    .reload_listener(plugin)
                    .await
                    .expect("an accepted listener");
                self.pushed_at = Instant::now();
                self.ledger.happened(Fault::Reloaded(envoy), from);
            }
            Act::Pause(long) => {
                let from = self.pause();
                self.load(long).await;
                self.resume(from);
            }
            Act::Restart => {
                self.redis.as_mut().expect("a Redis").restart().await;
                self.ledger.happened(Fault::RedisRestarted, from);
            }
            Act::Delay(envoy, long) => {
                if self.relay(envoy).delay(long) == 0 {
                    return false;
                }
                self.ledger.happened(Fault::Delayed(envoy), from);
            }
            Act::Damage(envoy, damage) => {
                let before = self.relay(envoy).damaged();
                self.relay(envoy).damage_next_reply(Some(damage));
                let is_damaged = |storm: &Storm| storm.relay(envoy).damaged() > before;
                self.within_a_second(is_damaged).await;
                self.relay(envoy).damage_next_reply(None);
                if !is_damaged(self) {
                    return false;
                }
                self.ledger.happened(Fault::ReplyDamaged(damage), from);
            }
            Act::ReplaceLink(envoy) => {
                assert!(self.envoys[envoy].envoy.replace_link().await > 0);
                self.ledger.happened(Fault::LinkReplaced(envoy), from);
            }
        }
        true
    }

    fn relay(&self, envoy: usize) -> &Relay {
        self.envoys[envoy].relay.as_ref().expect("a way to Redis")
    }

    /// Lets the load run until a fault has happened, for at most a second.
    async fn within_a_second(&mut self, has_happened: impl Fn(&Storm) -> bool) -> bool {
        let deadline = Instant::now() + Duration::from_secs(1);
        while !has_happened(self) && Instant::now() < deadline {
            self.load(Duration::from_millis(20)).await;
        }
        has_happened(self)
    }

    fn pause(&mut self) -> Millis {
        let from = self.ledger.clock.now();
        self.redis.as_ref().expect("a Redis").pause();
        self.upstream.redis_away.send_replace(true);
        from
    }

    fn resume(&mut self, from: Millis) {
        self.redis.as_ref().expect("a Redis").resume();
        self.upstream.redis_away.send_replace(false);
        self.ledger.happened(Fault::RedisPaused, from);
    }

    async fn kill(&mut self, at: usize) {
        self.end_life(at);
        let from = self.ledger.clock.now();
        let running = &mut self.envoys[at];
        running.envoy.kill9();
        self.ledger.happened(Fault::EnvoyKilled(at), from);
        running.envoy.restart().await;
        running.booted = self.ledger.clock.now();
        running.warm = None;
        running.traps_before = traps_of(&running.envoy);
    }

    /// Lets the load run, then checks the processes.
    async fn load(&mut self, long: Duration) {
        tokio::time::sleep(long).await;
        let now = self.ledger.clock.now();
        for (at, running) in self.envoys.iter_mut().enumerate() {
            if !running.envoy.is_running() {
                self.crashes.push(format!(
                    "Envoy {at} ended by itself:\n{}",
                    running.envoy.log_text()
                ));
                running.envoy.expect_death();
            } else if running.warm.is_none() && now >= running.booted + millis(self.plan.warm_up) {
                running.warm = Some((now, running.envoy.rss_bytes()));
            }
        }
    }

    /// Notes how the memory of this Envoy has grown, if it has lived beyond its warm-up.
    fn end_life(&mut self, at: usize) {
        let running = &mut self.envoys[at];
        let Some((from, rss_begin)) = running.warm.take() else {
            return;
        };
        if !running.envoy.is_running() {
            return;
        }
        let (until, rss_end) = (self.ledger.clock.now(), running.envoy.rss_bytes());
        let traps = traps_of(&running.envoy) - running.traps_before;
        self.lives.push(Life {
            envoy: at,
            from,
            until,
            rss_begin,
            rss_end,
            traps,
        });
    }

    fn traps_logged(&self) -> usize {
        self.envoys
            .iter()
            .map(|running| traps_of(&running.envoy))
            .sum()
    }

    /// Stops the faults. Every key must then respond, and the filter must become idle.
    async fn calm(mut self) -> History {
        self.upstream.calm.store(true, Ordering::Relaxed);
        self.upstream.armed.store(0, Ordering::Relaxed);
        for at in 0..self.envoys.len() {
            self.end_life(at);
        }

        let in_flight = all_at_once(
            self.envoys
                .iter()
                .map(|running| running.envoy.metric("in_flight")),
        )
        .await;

        // Each key is retried with the body of its first try.
        let keys: Vec<(String, Rule, u8)> = {
            let keys = self.ledger.keys();
            let asked = |(key, history): (&String, &KeyHistory)| {
                Some((key.clone(), history.rule, history.tries.first()?.variant))
            };
            keys.iter().filter_map(asked).collect()
        };
        let probes = keys.chunks(keys.len().div_ceil(PROBES)).map(async |part| {
            for (key, rule, variant) in part {
                self.crowd.has_to_answer(key, *rule, *variant).await;
            }
        });
        all_at_once(probes).await;

        let mut rests = Vec::new();
        for (at, in_flight_before) in in_flight.into_iter().enumerate() {
            rests.push(self.rest(at, in_flight_before).await);
        }

        // No VM has trapped by itself.
        for (at, running) in self.envoys.iter().enumerate() {
            let log = running.envoy.log_text();
            let (asked, trapped) = (traps_of(&running.envoy), log.matches(TRAPPED).count());
            if trapped > asked || log.contains("panicked at") {
                self.crashes.push(format!(
                    "Envoy {at}: {asked} traps asked for, {trapped} seen:\n{log}"
                ));
            }
        }

        let traps_logged = self.traps_logged();
        let late = self
            .envoys
            .iter()
            .filter_map(|running| Some(running.relay.as_ref()?.late()))
            .sum();
        let keys = std::mem::take(&mut *self.ledger.keys());
        History {
            scenario: Scenario::Chaos,
            store: self.plan.store,
            lock_ttl: millis(LOCK_TTL),
            largest_kept: MAX_KEPT,
            keys,
            faults: self.ledger.faults(),
            lives: self.lives,
            rests,
            traps_logged,
            late,
            crashes: self.crashes,
        }
    }

    /// Reads an Envoy's metrics once it is idle, or at the deadline.
    async fn rest(&self, at: usize, in_flight_before: u64) -> Rest {
        let running = &self.envoys[at];
        let deadline = Instant::now() + LOCK_TTL + WEDGE_SLACK;
        loop {
            let metric = async |name: &str| running.envoy.metric(name).await;
            let (in_flight, outbox) = (metric("in_flight").await, metric("outbox").await);
            let traps = traps_of(&running.envoy) - running.traps_before;
            // A trapped VM never takes its requests out of the gauges, so they can't return to
            // zero.
            let at_rest = if traps == 0 {
                in_flight + outbox == 0
            } else {
                in_flight <= in_flight_before
            };

            if at_rest || Instant::now() > deadline {
                let mut anomalies = BTreeMap::new();
                for name in [
                    "unexpected_events",
                    "host_errors",
                    "outbox_dropped",
                    "store_full",
                ] {
                    anomalies.insert(name.to_owned(), metric(name).await);
                }
                return Rest {
                    envoy: at,
                    traps,
                    in_flight,
                    outbox,
                    anomalies,
                    in_flight_before,
                };
            }

            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Crowd {
    /// Asks every Envoy for the key until it answers. Marks the key as wedged on a timeout.
    async fn has_to_answer(&self, key: &str, rule: Rule, variant: u8) {
        for envoy in 0..self.envoys.len() {
            let begin = Instant::now();
            while !is_final(&self.probe(key, rule, variant, envoy).await) {
                if begin.elapsed() > UPLOAD_WAIT + WEDGE_SLACK {
                    self.ledger.key(key, |history| {
                        history.wedged = Some(millis(begin.elapsed()));
                    });
                    return;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// What Envoy writes when a VM traps.
const TRAPPED: &str = "Function: ";

/// `push` changes the configuration but not the behaviour.
fn plugin(store: Store, envoy: usize, push: u64) -> Value {
    let rule = |rule: Rule| {
        let mut json = json!({
            "lock_ttl": format!("{}ms", LOCK_TTL.as_millis()),
            "max_request_body_bytes": 100_000 + push,
            "max_response_body_bytes": MAX_KEPT,
        });
        let more = match rule {
            Rule::Takeover => json!({"on_abandoned": "takeover"}),
            Rule::Wait => {
                json!({"in_flight": "wait", "wait_timeout": "2s", "on_abandoned": "takeover"})
            }
            Rule::Retain => json!({"on_abandoned": "retain"}),
            Rule::Atomic => json!({"on_failure": "release", "on_unknown": "release"}),
            Rule::Detached => json!({"execution": "detached", "execute_timeout": "20s"}),
        };
        deep_merge(&mut json, &more);
        rule_for(&rule.name(), json)
    };

    let cluster = if envoy == DIRECT {
        "redis-direct"
    } else {
        "redis-link"
    };
    // The Envoys begin with different formats, and pushes change them.
    let format = if (envoy as u64 + push).is_multiple_of(2) {
        "compact"
    } else {
        "hash"
    };

    let store = match store {
        Store::SharedData => {
            json!({"shared_data": {"max_records": 500_000, "max_bytes": 512 << 20}})
        }
        Store::Redis => {
            json!({"redis": {"cluster": cluster, "timeout": "500ms", "format": format}})
        }
    };
    json!({"store": store, "execute_cluster": "idempotency-execute", "rules": Rule::ALL.map(rule)})
}
