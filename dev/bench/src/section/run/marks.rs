//! What a marked payment costs under `run --scope authorization`, in all processes, against the same
//! payment under `OLD_COMMAND`. Also the bytes of a mark in each store.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use testkit::scratch::Scratch;
use testkit::{Postgres, RedisServer};

use super::database::Database;
use super::instance::{Instance, Rule};
use super::{BUSY, Contender, compare};
use crate::load::{Keys, Length};
use crate::{Bench, Fallible, new_command, text};

/// Each of the busy connections makes so many payments before a store is weighed.
const WEIGHED_PAYMENTS: usize = 200;

type NewStore = fn() -> Store;

enum Store {
    Redis(RedisServer),
    Sql(Database),
}

impl Store {
    fn start_run(&self, bench: &Bench, name: &str, command: &Path) -> Fallible<Instance> {
        let (address, server) = match self {
            Self::Redis(redis) => (redis.url(), Some(redis.pid())),
            Self::Sql(database) => (database.address(), database.server()),
        };
        let store = ["--store", &address];

        let mut instance = Instance::start(bench, name, command, &Rule::Token, &store, server)?;
        instance.subject.keys = Keys::Random;
        Ok(instance)
    }

    fn bytes(&self) -> Fallible<u64> {
        match self {
            Self::Redis(redis) => {
                let info = redis.command(&["INFO", "memory"]);
                let used = info
                    .lines()
                    .find_map(|line| line.strip_prefix("used_memory:"));
                Ok(used.ok_or("Redis reports no used_memory")?.trim().parse()?)
            }
            Self::Sql(database) => {
                // The room of dead rows depends on when PostgreSQL last happened to vacuum.
                if let Database::Postgres(server) = database {
                    server.sql("VACUUM FULL idempotency_v1.records");
                }
                Ok(database.weigh()?.1)
            }
        }
    }
}

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let old = PathBuf::from(text("OLD_COMMAND").ok_or("OLD_COMMAND is not set")?);
    let commands = [old, new_command()];
    let stores: [(&str, NewStore); 3] = [
        ("redis", || Store::Redis(RedisServer::start())),
        ("sqlite", || Store::Sql(Database::Sqlite(Scratch::new()))),
        ("postgres", || {
            Store::Sql(Database::Postgres(Postgres::start()))
        }),
    ];

    let mut result = json!({});
    for (name, new_store) in stores {
        let cpu = compare_cpu(bench, name, &commands, new_store)?;

        let weigh = |keys| bytes_per_payment(bench, &commands[1], keys, &new_store());
        let bytes = weigh(Keys::Random)?.saturating_sub(weigh(Keys::New)?);
        println!("  bytes for a mark: {bytes}");
        result[name] = json!({ "cpu": cpu, "bytes_per_mark": bytes });
    }
    Ok(result)
}

fn compare_cpu(
    bench: &Bench,
    name: &str,
    commands: &[PathBuf; 2],
    new_store: NewStore,
) -> Fallible<Value> {
    let stores = [new_store(), new_store()];
    let old = stores[0].start_run(bench, &format!("old_{name}"), &commands[0])?;
    let new = stores[1].start_run(bench, name, &commands[1])?;

    let contenders = vec![
        Contender::from_run(&old, &[]),
        Contender::from_run(&new, &[&old.subject.name]),
    ];
    let cpu = compare(contenders, bench.effort)?;
    [old, new].into_iter().for_each(Instance::stop);
    Ok(cpu)
}

fn bytes_per_payment(bench: &Bench, command: &Path, keys: Keys, store: &Store) -> Fallible<u64> {
    store.start_run(bench, "empty", command)?.stop();
    let before = store.bytes()?;

    let mut instance = store.start_run(bench, "weighed", command)?;
    instance.subject.keys = keys;
    instance
        .subject
        .run(BUSY, Length::Requests(WEIGHED_PAYMENTS))?;
    instance.stop();

    let payments = u64::from(BUSY.connections) * WEIGHED_PAYMENTS as u64;
    Ok(store.bytes()?.saturating_sub(before) / payments)
}
