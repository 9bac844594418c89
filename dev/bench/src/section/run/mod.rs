//! What an execution costs through `idempotency run` with each store, in all of its processes.

mod by_hand;
mod database;
mod instance;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::files::project;
use testkit::process::cpu_time;
use testkit::scratch::Scratch;
use testkit::{Postgres, RedisServer};

use self::by_hand::ByHand;
use self::database::Database;
use self::instance::{Instance, Spent, with_children};
use crate::envoy::{Around, Proxy, Variant};
use crate::load::{Load, Setting, Subject};
use crate::turns::{Effort, median, round, take_turns};
use crate::{Bench, Fallible, text, upstream};

const BUSY: Setting = Setting { connections: 64, ..Setting::USUAL };
const TURN: Duration = Duration::from_millis(200);
const SIZES: [u64; 2] = [100_000, 1_000_000];

/// A subject whose processor time counts for the whole round, so that work which it puts off counts too.
struct Contender<'a> {
    name: &'a str,
    against: &'a str,
    /// Returns the number of executions.
    turn: Box<dyn FnMut() -> Fallible<u64> + 'a>,
    spent: Box<dyn Fn() -> Spent + 'a>,
}

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let command = project("dist/idempotency");
    let on_redis = |name, command: &PathBuf| {
        let redis = RedisServer::start();
        Instance::start(bench, name, command, &["--redis", &redis.url()], Some(redis.pid()))
            .map(|instance| (instance, redis))
    };
    let on = |name: &str, database: &Database| {
        Instance::start(bench, name, &command, &["--store", &database.address()], database.server())
    };
    let new_databases = || [Database::Sqlite(Scratch::new()), Database::Postgres(Postgres::start())];

    let (redis, server) = on_redis("redis", &command)?;
    let old = text("OLD_COMMAND").map(|old| on_redis("old_redis", &old.into())).transpose()?;
    let databases = new_databases();
    let durable = [on("sqlite", &databases[0])?, on("postgres", &databases[1])?];
    let memory = Instance::start(bench, "memory", &command, &[], None)?;
    let instances: Vec<&Instance> =
        [&redis, &memory].into_iter().chain(old.iter().map(|(it, _)| it)).chain(&durable).collect();
    let envoy = Proxy::start(2, Around { upstream: bench.upstream, redis: &server }, &[Variant::plain()]);
    let plain = Subject { against: "redis".to_owned(), ..envoy.subject(&Variant::plain()) };
    let (folder, server) = (Scratch::new(), Postgres::start());
    let by_hand = [ByHand::sqlite(&folder.path().join("keys.db"))?, ByHand::postgres(&server.url())?];

    let mut contenders: Vec<Contender> =
        instances.iter().map(|instance| Contender::of_run(instance, "redis")).collect();
    let of_envoy =
        || Spent { envoy: plain.processes.iter().copied().map(cpu_time).sum(), ..Spent::default() };
    contenders.push(Contender::under_load(&plain, "redis", of_envoy));
    contenders.push(Contender::by_hand("sqlite_by_hand", "sqlite", &by_hand[0], None));
    contenders.push(Contender::by_hand(
        "postgres_by_hand",
        "postgres",
        &by_hand[1],
        server.pids().first().copied(),
    ));
    let busy = compare(contenders, bench.effort)?;
    let subjects: Vec<Subject> =
        instances.iter().map(|instance| instance.subject.clone()).chain([plain]).collect();
    let alone = take_turns(&subjects, Setting { connections: 1, ..BUSY }, bench.effort)?.json();

    durable.into_iter().for_each(Instance::stop);
    let mut bytes = json!({});
    for (name, database) in ["sqlite", "postgres"].into_iter().zip(&databases) {
        let (records, size) = database.weigh()?;
        println!("  {name}: {} bytes for each of {records} records", size / records);
        bytes[name] = json!(size / records);
    }

    let (small, large) = (new_databases(), new_databases());
    let filled = |name, database, records| {
        on(name, database)?.stop();
        database.fill(records)?;
        on(name, database)
    };
    let few = [filled("sqlite_1e5", &small[0], SIZES[0])?, filled("postgres_1e5", &small[1], SIZES[0])?];
    let many = [filled("sqlite_1e6", &large[0], SIZES[1])?, filled("postgres_1e6", &large[1], SIZES[1])?];
    let pairs = few
        .iter()
        .zip(&many)
        .flat_map(|(few, many)| [few, many].map(|it| Contender::of_run(it, &few.subject.name)));
    let growth = compare(pairs.collect(), bench.effort)?;
    Ok(
        json!({ "connections": BUSY.connections, "busy": busy, "alone": alone, "bytes_per_record": bytes, "growth": growth }),
    )
}

impl<'a> Contender<'a> {
    fn of_run(instance: &'a Instance, against: &'a str) -> Self {
        Self::under_load(&instance.subject, against, || instance.spent())
    }

    fn under_load(subject: &'a Subject, against: &'a str, spent: impl Fn() -> Spent + 'a) -> Self {
        let mut load = Load::connect(subject, BUSY);
        let turn = move || {
            let before = upstream::executed();
            load.run(TURN)?;
            Ok(upstream::executed() - before)
        };
        Self { name: &subject.name, against, turn: Box::new(turn), spent: Box::new(spent) }
    }

    /// It runs in this process, whose time counts only during its turns.
    fn by_hand(name: &'a str, against: &'a str, store: &'a ByHand, server: Option<u32>) -> Self {
        let own = std::rc::Rc::new(std::cell::Cell::new(Duration::ZERO));
        let sum = own.clone();
        let turn = move || {
            let before = cpu_time(std::process::id());
            let count = store.run(TURN);
            sum.set(sum.get() + cpu_time(std::process::id()) - before);
            count
        };
        let spent = move || Spent {
            store: own.get() + server.map(with_children).unwrap_or_default(),
            ..Spent::default()
        };
        Self { name, against, turn: Box::new(turn), spent: Box::new(spent) }
    }
}

/// Prints and returns each contender's medians, and those of its ratios to the one that it stands against.
fn compare(mut contenders: Vec<Contender>, effort: Effort) -> Fallible<Value> {
    let mut rounds: Vec<Vec<[f64; 4]>> = Vec::new();
    let mut order: Vec<usize> = (0..contenders.len()).collect();
    for _ in 0..=effort.rounds {
        let before: Vec<Spent> = contenders.iter().map(|it| (it.spent)()).collect();
        let (mut counts, end) =
            (vec![0; order.len()], Instant::now() + effort.time * u32::try_from(order.len())?);
        while Instant::now() < end {
            fastrand::shuffle(&mut order);
            order.iter().try_for_each(|&at| (contenders[at].turn)().map(|count| counts[at] += count))?;
        }
        rounds.push(
            contenders
                .iter()
                .zip(before)
                .zip(counts)
                .map(|((it, before), count)| (it.spent)().each_since(before, count))
                .collect(),
        );
    }
    // The first round is the warm-up.
    let middle =
        |figure: &dyn Fn(&[[f64; 4]]) -> f64| median(rounds[1..].iter().map(|round| figure(round)).collect());
    println!(
        "\n  {:<18} {:>8} {:>8} {:>8} {:>8}   all and store, times that of",
        "cpu µs", "Envoy", "command", "store", "all"
    );
    let row = |(at, Contender { name, against, .. }): (usize, &Contender)| {
        let other = contenders.iter().position(|it| it.name == *against).unwrap_or(at);
        let [envoy, command, store, all] =
            [0, 1, 2, 3].map(|part| round(middle(&|round| round[at][part]), 1));
        let [store_times, times] =
            [2, 3].map(|part| round(middle(&|round| round[at][part] / round[other][part]), 2));
        println!(
            "  {name:<18} {envoy:>8.0} {command:>8.0} {store:>8.0} {all:>8.0}   {times:.2} {store_times:.2} {against}"
        );
        json!({
            "name": name, "cpu_us": { "envoy": envoy, "command": command, "store": store, "all": all },
            "against": against, "cpu_times": times, "store_cpu_times": store_times,
        })
    };
    Ok(contenders.iter().enumerate().map(row).collect())
}
