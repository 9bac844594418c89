//! Other builds of the command beside `dist/idempotency`: an earlier one under few connections,
//! and static ones as the store service.

use std::path::{Path, PathBuf};

use idempotency::store::redis::script::COMPACT_SCRIPTS;
use serde_json::{Value, json};
use testkit::RedisServer;
use testkit::files::project;
use testkit::scratch::Scratch;

use super::database::Database;
use super::instance::{Instance, Rule};
use super::served::Served;
use super::{Contender, compare};
use crate::load::{Expected, Keys, Setting, Subject};
use crate::turns::take_turns;
use crate::{Bench, Fallible, text};

/// So few that the store writes small batches.
const FEW: Setting = Setting {
    workers: 2,
    connections: 8,
    ..Setting::USUAL
};

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let own = project("dist/idempotency");
    let builds = |name: &'static str, others: &[(&'static str, &str)]| -> Vec<(&str, PathBuf)> {
        let given = others.iter().filter_map(|(name, variable)| {
            let file = text(variable);
            file.is_none()
                .then(|| println!("  not measured: {name}, which needs {variable}=FILE"));
            Some((*name, file?.into()))
        });
        [(name, own.clone())].into_iter().chain(given).collect()
    };
    let new_and_old = builds("new", &[("old", "OLD_COMMAND")]);
    let on_sqlite = under_few_connections(bench, &new_and_old)?;
    let served = as_service(
        bench,
        &builds(
            "glibc",
            &[
                ("static", "STATIC_COMMAND"),
                ("old_static", "OLD_STATIC_COMMAND"),
            ],
        ),
    )?;
    Ok(json!({ "settings": [on_sqlite], "served": served }))
}

fn on_file(bench: &Bench, name: &str, command: &Path) -> Fallible<(Instance, Database)> {
    let file = Database::Sqlite(Scratch::new());
    Ok((
        Instance::start(
            bench,
            name,
            command,
            &Rule::Default,
            &["--store", &file.address()],
            None,
        )?,
        file,
    ))
}

/// First executions and replays, each against those of the last build.
fn under_few_connections(bench: &Bench, builds: &[(&str, PathBuf)]) -> Fallible<Value> {
    let instances: Vec<_> = builds
        .iter()
        .map(|(name, command)| on_file(bench, name, command))
        .collect::<Fallible<_>>()?;
    let last = builds.last().map_or("", |(name, _)| name);
    let both = instances.iter().flat_map(|(Instance { subject, .. }, _)| {
        let replays = Subject {
            name: format!("{}_replay", subject.name),
            against: format!("{last}_replay"),
            path: "/pay".to_owned(),
            keys: Keys::Executed,
            expected: Expected::NoExecutions,
            ..subject.clone()
        };
        [
            Subject {
                against: last.to_owned(),
                ..subject.clone()
            },
            replays,
        ]
    });
    Ok(take_turns(&both.collect::<Vec<_>>(), FEW, bench.effort)?.json())
}

/// Each against the first build, on the same kind of store.
fn as_service(bench: &Bench, builds: &[(&str, PathBuf)]) -> Fallible<Value> {
    let (mut services, mut stores) = (Vec::new(), Vec::new());
    for (name, command) in builds {
        // Only `run` creates a file.
        let ((instance, file), redis) = (on_file(bench, name, command)?, RedisServer::start());
        instance.stop();
        for script in [COMPACT_SCRIPTS.claim, COMPACT_SCRIPTS.complete] {
            redis.command(&["SCRIPT", "LOAD", script.source]);
        }
        for (kind, address) in [("sqlite", file.address()), ("redis", redis.url())] {
            let names = [name, builds[0].0].map(|build| format!("{build}_{kind}"));
            services.push((names, Served::start(command, &address, None)));
        }
        stores.push((file, redis));
    }
    let contenders = services
        .iter()
        .map(|([name, against], served)| Contender::served(name, against, served));
    compare(contenders.collect(), bench.effort)
}
