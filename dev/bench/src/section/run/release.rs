//! Envoy's CPU time after `--into`, against the same file without the filter. With `OLD_COMMAND`,
//! also that of another build, and of both under `run`.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use testkit::RedisServer;
use testkit::envoy::binary;

use super::inserted::ShopEnvoy;
use super::instance::{EMBEDDED_STORE, Instance, Rule};
use crate::load::{Keys, Setting, Subject};
use crate::turns::take_turns;
use crate::{Bench, Fallible, new_command, text};

/// In the shop's own file, it has the route of the payments.
const UNCOVERED: &str = "/catalog";

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let old = text("OLD_COMMAND").map(PathBuf::from);
    let new = new_command();

    let mut result = json!({ "into": after_into(bench, old.as_deref(), &new)? });
    if let Some(old) = old {
        result["run"] = under_run(bench, &old, &new)?;
    }
    Ok(result)
}

/// Payments slow the whole process, so other requests are measured before and after them.
fn after_into(bench: &Bench, old: Option<&Path>, new: &Path) -> Fallible<Value> {
    let plain = ShopEnvoy::plain(bench);
    let redis = RedisServer::start();
    let mut builds = vec![("", new)];
    builds.extend(old.map(|old| ("old_", old)));

    let mut shops = Vec::new();
    let mut payments = vec![plain.payments.clone()];
    for execution in ["detached", "inline"] {
        for (prefix, command) in &builds {
            let name = format!("{prefix}{execution}");
            let shop = ShopEnvoy::protected(bench, &name, command, &binary(), execution, &redis)?;

            payments.push(Subject {
                servers: vec![("redis", redis.pid())],
                ..shop.payments.clone()
            });
            shops.push((shop, execution));
        }
    }

    let mut others = Vec::new();
    for method in ["GET", "POST"] {
        others.push(uncovered(&plain.payments, method));
        others.extend(
            shops
                .iter()
                .map(|(shop, _)| uncovered(&shop.payments, method)),
        );
    }

    let phase = |title: &str, subjects: &[Subject]| -> Fallible<Value> {
        println!("\n--into: {title}");
        Ok(take_turns(subjects, Setting::USUAL, bench.effort)?.json())
    };
    let before = phase("uncovered requests, before any payment", &others)?;
    for (shop, execution) in &shops {
        shop.check_protection(execution)?;
    }
    let paid = phase("payments", &payments)?;
    println!("\n--into: payments, one at a time");
    let single = Setting {
        connections: 1,
        ..Setting::USUAL
    };
    let alone = take_turns(&payments, single, bench.effort)?.json();
    let after = phase("uncovered requests, after the payments", &others)?;

    Ok(
        json!({ "before_payments": before, "payments": paid, "one_connection": alone, "after_payments": after }),
    )
}

fn under_run(bench: &Bench, old: &Path, new: &Path) -> Fallible<Value> {
    let start = |name, command| {
        Instance::start(bench, name, command, &Rule::Default, &EMBEDDED_STORE, None)
    };
    let instances = [start("old", old)?, start("new", new)?];
    // The command's own time doesn't count, because `make compat` builds a release without
    // optimization.
    let payments = instances.each_ref().map(|instance| Subject {
        against: "old".to_owned(),
        processes: instance.envoy(),
        ..instance.subject.clone()
    });
    let gets = payments.each_ref().map(|subject| uncovered(subject, "GET"));
    let setting = Setting {
        workers: std::thread::available_parallelism()?.get().try_into()?,
        ..Setting::USUAL
    };

    // Apart, so that no command is still reading the log of many GETs during a turn of payments.
    println!("\nrun: first executions");
    let paid = take_turns(&payments, setting, bench.effort)?.json();
    println!("\nrun: GETs, after the payments");
    let after = take_turns(&gets, setting, bench.effort)?.json();

    instances.into_iter().for_each(Instance::stop);
    Ok(json!({ "payments": paid, "after_payments": after }))
}

/// Requests without a key to the proxy of `payments`.
pub(super) fn uncovered(payments: &Subject, method: &'static str) -> Subject {
    let suffix = method.to_lowercase();

    Subject {
        name: format!("{}_{suffix}", payments.name),
        against: format!("{}_{suffix}", payments.against),
        path: UNCOVERED.to_owned(),
        method,
        keys: Keys::Absent,
        ..payments.clone()
    }
}
