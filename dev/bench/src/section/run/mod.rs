//! What an execution costs through `idempotency run` with each store, in all of its processes.

pub mod builds;
mod by_hand;
mod counted;
mod database;
mod inserted;
mod instance;
pub mod instructions;
pub mod marks;
pub mod release;
mod served;
mod spent;
mod steady;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::files::project;
use testkit::process::cpu_time;
use testkit::scratch::Scratch;
use testkit::{Postgres, RedisServer};

use self::by_hand::ByHand;
use self::database::Database;
use self::instance::{Instance, Rule};
use self::served::Served;
use self::spent::{Each, PARTS, Spent, with_children};
use crate::envoy::{Around, Proxy, Variant, compact, plugin};
use crate::load::{Load, Setting, Subject};
use crate::turns::{Effort, median, round, take_turns};
use crate::{Bench, Fallible, records, text, upstream};

const BUSY: Setting = Setting {
    connections: 64,
    ..Setting::USUAL
};
const TURN: Duration = Duration::from_millis(200);
const SIZES: [u64; 2] = [100_000, 1_000_000];

/// A subject whose processor time counts for the whole round, so that work which it puts off counts
/// too.
struct Contender<'a> {
    name: &'a str,
    against: Vec<&'a str>,
    /// Returns the number of executions.
    turn: Box<dyn FnMut() -> Fallible<u64> + 'a>,
    spent: Box<dyn Fn() -> Spent + 'a>,
}

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let command = project("dist/idempotency");
    let on_redis = |name, command: &PathBuf, rule: &Rule| {
        let redis = RedisServer::start();
        Instance::start(
            bench,
            name,
            command,
            rule,
            &["--redis", &redis.url()],
            Some(redis.pid()),
        )
        .map(|instance| (instance, redis))
    };
    let on = |name: &str, database: &Database| {
        Instance::start(
            bench,
            name,
            &command,
            &Rule::Default,
            &["--store", &database.address()],
            database.server(),
        )
    };
    let new_databases = || {
        [
            Database::Sqlite(Scratch::new()),
            Database::Postgres(Postgres::start()),
        ]
    };

    let (redis, _redis) = on_redis("redis", &command, &Rule::Default)?;
    let old = text("OLD_COMMAND")
        .map(|old| on_redis("old_redis", &old.into(), &Rule::Default))
        .transpose()?;
    let databases = new_databases();
    let durable = [on("sqlite", &databases[0])?, on("postgres", &databases[1])?];
    let memory = Instance::start(
        bench,
        "memory",
        &command,
        &Rule::Default,
        &["--store", "embedded"],
        None,
    )?;
    let instances: Vec<&Instance> = [&redis, &memory]
        .into_iter()
        .chain(old.iter().map(|(instance, _)| instance))
        .chain(&durable)
        .collect();

    let (direct, _redis) = on_redis(
        "redis_direct",
        &command,
        &Rule::With(json!({"execution": "detached_direct"})),
    )?;

    // The floor of a detached execution: the filter and Redis, without the access logs and the
    // handling of headers that `run` adds.
    let rule = json!({"execution": "detached", "lock_ttl": "60s"});
    let variants = [
        Variant::plain(),
        Variant::first("redis_bare", plugin(compact("idem:"), rule)).at(upstream::PAYMENT),
    ];
    let own_redis = RedisServer::start();
    let envoys = variants.each_ref().map(|variant| {
        Proxy::start(
            2,
            Around {
                upstream: bench.upstream,
                redis: &own_redis,
            },
            std::slice::from_ref(variant),
        )
    });
    let [plain, bare] = [0, 1].map(|at| Subject {
        against: "redis".to_owned(),
        ..envoys[at].subject(&variants[at])
    });
    records::check_replay(&bare)?;

    // Only `run` creates a file.
    let unserved = new_databases();
    unserved
        .iter()
        .try_for_each(|database| on("new", database).map(Instance::stop))?;
    let served = unserved
        .each_ref()
        .map(|database| Served::start(&command, &database.address(), database.server()));

    let folder = Scratch::new();
    let server = Postgres::start();
    let by_hand = [
        ByHand::sqlite(&folder.path().join("keys.db"))?,
        ByHand::postgres(&server.url())?,
    ];

    let of_envoy = |subject: &Subject, server: Option<u32>| Spent {
        envoy: subject.processes.iter().copied().map(cpu_time).sum(),
        server: server.map(with_children).unwrap_or_default(),
        ..Spent::default()
    };
    let mut contenders = vec![
        Contender::from_run(&redis, &["old_redis"]),
        Contender::from_run(&direct, &["redis", "old_redis"]),
        Contender::under_load(&bare, &["redis", "old_redis"], || {
            of_envoy(&bare, Some(own_redis.pid()))
        }),
        Contender::under_load(&plain, &["redis"], || of_envoy(&plain, None)),
        Contender::from_run(&memory, &["redis"]),
        Contender::from_run(&durable[0], &["redis", "sqlite_by_hand"]),
        Contender::served("sqlite_served", "sqlite_by_hand", &served[0]),
        Contender::by_hand("sqlite_by_hand", &by_hand[0], None),
        Contender::from_run(&durable[1], &["redis", "postgres_by_hand"]),
        Contender::served("postgres_served", "postgres_by_hand", &served[1]),
        Contender::by_hand(
            "postgres_by_hand",
            &by_hand[1],
            server.pids().first().copied(),
        ),
    ];
    contenders.extend(old.iter().map(|(old, _)| Contender::from_run(old, &[])));
    let busy = compare(contenders, bench.effort)?;
    drop(served);

    let subjects: Vec<Subject> = instances
        .iter()
        .map(|instance| instance.subject.clone())
        .chain([plain])
        .collect();
    let alone = take_turns(
        &subjects,
        Setting {
            connections: 1,
            ..BUSY
        },
        bench.effort,
    )?
    .json();

    durable.into_iter().for_each(Instance::stop);
    let mut bytes = json!({});
    for (name, database) in ["sqlite", "postgres"].into_iter().zip(&databases) {
        let (records, size) = database.weigh()?;
        println!(
            "  {name}: {} bytes for each of {records} records",
            size / records
        );
        bytes[name] = json!(size / records);
    }
    bytes["postgres_parts"] = databases[1].parts()?;
    println!("  postgres: {}", bytes["postgres_parts"]);
    bytes["postgres_steady"] = steady::measure(bench, &command)?;

    let small = new_databases();
    let large = new_databases();
    let filled = |name, database, records| {
        on(name, database)?.stop();
        database.fill(records)?;
        on(name, database)
    };
    let few = [
        filled("sqlite_1e5", &small[0], SIZES[0])?,
        filled("postgres_1e5", &small[1], SIZES[0])?,
    ];
    let many = [
        filled("sqlite_1e6", &large[0], SIZES[1])?,
        filled("postgres_1e6", &large[1], SIZES[1])?,
    ];

    let pairs = few.iter().zip(&many).flat_map(|(few, many)| {
        [few, many].map(|instance| Contender::from_run(instance, &[&few.subject.name]))
    });
    let growth = compare(pairs.collect(), bench.effort)?;

    Ok(
        json!({ "connections": BUSY.connections, "busy": busy, "alone": alone, "bytes_per_record": bytes, "growth": growth }),
    )
}

impl<'a> Contender<'a> {
    fn from_run(instance: &'a Instance, against: &[&'a str]) -> Self {
        Self::under_load(&instance.subject, against, || instance.spent())
    }

    fn under_load(
        subject: &'a Subject,
        against: &[&'a str],
        spent: impl Fn() -> Spent + 'a,
    ) -> Self {
        let mut load = Load::connect(subject, BUSY);
        let turn = move || {
            let before = upstream::executed();
            load.run(TURN)?;
            Ok(upstream::executed() - before)
        };
        Self {
            name: &subject.name,
            against: against.to_vec(),
            turn: Box::new(turn),
            spent: Box::new(spent),
        }
    }

    fn served(name: &'a str, against: &'a str, store: &'a Served) -> Self {
        Self {
            name,
            against: vec![against],
            turn: Box::new(|| store.run(TURN)),
            spent: Box::new(|| store.spent()),
        }
    }

    /// It runs in this process, whose time counts only during its turns.
    fn by_hand(name: &'a str, store: &'a ByHand, server: Option<u32>) -> Self {
        let own = std::rc::Rc::new(std::cell::Cell::new(Duration::ZERO));
        let sum = own.clone();
        let turn = move || {
            let before = cpu_time(std::process::id());
            let count = store.run(TURN);
            sum.set(sum.get() + cpu_time(std::process::id()) - before);
            count
        };

        let spent = move || Spent {
            engine: own.get(),
            server: server.map(with_children).unwrap_or_default(),
            ..Spent::default()
        };
        Self {
            name,
            against: Vec::new(),
            turn: Box::new(turn),
            spent: Box::new(spent),
        }
    }
}

/// Prints and returns each contender's medians, and those of its ratios to those that it stands
/// against.
fn compare(mut contenders: Vec<Contender>, effort: Effort) -> Fallible<Value> {
    let mut rounds: Vec<Vec<Each>> = Vec::new();
    let mut rates: Vec<Vec<f64>> = vec![Vec::new(); contenders.len()];
    let mut order: Vec<usize> = (0..contenders.len()).collect();

    for round in 0..=effort.rounds {
        let before: Vec<Spent> = contenders
            .iter()
            .map(|contender| (contender.spent)())
            .collect();
        let mut counts = vec![0; order.len()];
        let end = Instant::now() + effort.time * u32::try_from(order.len())?;
        while Instant::now() < end {
            fastrand::shuffle(&mut order);
            for &at in &order {
                let begin = Instant::now();
                let count = (contenders[at].turn)()?;
                counts[at] += count;
                rates[at].push(f64::from(u32::try_from(count)?) / begin.elapsed().as_secs_f64());
            }
        }

        let is_warm_up = round == 0;
        if is_warm_up {
            rates.iter_mut().for_each(Vec::clear);
            continue;
        }
        rounds.push(
            contenders
                .iter()
                .zip(before)
                .zip(counts)
                .map(|((contender, before), count)| (contender.spent)().each_since(before, count))
                .collect(),
        );
    }

    let middle = |figure: &dyn Fn(&[Each]) -> f64| {
        median(rounds.iter().map(|round| figure(round)).collect())
    };
    let heads = PARTS.map(|part| format!("{part:>11}")).concat();
    println!(
        "\n  {:<18}{heads}   the last three, times those of",
        "cpu µs"
    );

    let row = |(at, Contender { name, against, .. }): (usize, &Contender)| {
        let mut row =
            json!({ "name": name, "executions_per_second": median(rates[at].clone()).round() });
        let mut line = format!("  {name:<18}");
        for (part, word) in PARTS.into_iter().enumerate() {
            let time = middle(&|round| round[at][part]);
            row["cpu_us"][word] = json!(round(time, 1));
            line += &format!("{time:>11.0}");
        }

        for (other, baseline) in contenders
            .iter()
            .enumerate()
            .filter(|(_, contender)| against.contains(&contender.name))
        {
            line += "  ";
            for (part, word) in PARTS.into_iter().enumerate().skip(PARTS.len() - 3) {
                let times = round(middle(&|round| round[at][part] / round[other][part]), 2);
                row["times"][baseline.name][word] = json!(times);
                line += &format!(" {times:.2}");
            }
            line += &format!(" {}", baseline.name);
        }

        println!("{line}");
        row
    };
    Ok(contenders.iter().enumerate().map(row).collect())
}
