//! Envoy's CPU time with this build and with the last release, after `--into` and under `run`.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use testkit::files::project;

use super::inserted::Shop;
use super::instance::{Instance, Rule};
use crate::load::{Keys, Setting, Subject};
use crate::turns::take_turns;
use crate::{Bench, Fallible, text};

/// `make bench` builds it.
const RELEASED: &str = "target/released/0.6.0/idempotency";
/// In the shop's own file, it has the route of the payments.
const UNCOVERED: &str = "/catalog";

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let old = text("OLD_COMMAND").map_or_else(|| project(RELEASED), PathBuf::from);
    let new = text("NEW_COMMAND").map_or_else(|| project("dist/idempotency"), PathBuf::from);

    Ok(json!({ "into": after_into(bench, &old, &new)?, "run": under_run(bench, &old, &new)? }))
}

/// Payments slow the whole process, so other requests are measured before and after them.
fn after_into(bench: &Bench, old: &Path, new: &Path) -> Fallible<Value> {
    let plain = Shop::plain(bench);
    let mut shops = Vec::new();
    let mut payments = vec![plain.payments.clone()];
    for execution in ["detached", "inline"] {
        let old = Shop::protected(bench, &format!("old_{execution}"), old, execution)?;
        let new = Shop::protected(bench, &format!("new_{execution}"), new, execution)?;

        payments.push(old.payments.clone());
        payments.push(Subject {
            against: old.payments.name.clone(),
            ..new.payments.clone()
        });
        shops.extend([(old, execution), (new, execution)]);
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
    let after = phase("uncovered requests, after the payments", &others)?;

    Ok(json!({ "before_payments": before, "payments": paid, "after_payments": after }))
}

fn under_run(bench: &Bench, old: &Path, new: &Path) -> Fallible<Value> {
    let instances = [
        Instance::start(bench, "old", old, &Rule::Default, &[], None)?,
        Instance::start(bench, "new", new, &Rule::Default, &[], None)?,
    ];
    // The command's own time doesn't count, because a release is built without optimization here.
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
fn uncovered(payments: &Subject, method: &'static str) -> Subject {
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
