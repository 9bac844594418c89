//! Envoy's instructions for a request, with this build of the CLI and with `OLD_COMMAND`. They show
//! a change of one per cent, which the CPU time of the section `release` can't.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use testkit::RedisServer;

use super::counted::Callgrind;
use super::inserted::ShopEnvoy;
use super::instance::{EMBEDDED_STORE, Instance, Rule};
use super::release::uncovered;
use crate::load::{Content, Subject};
use crate::turns::round;
use crate::{Bench, Fallible, new_command, text};

/// A rule that compares bodies by value parses this body, and not a text.
const JSON: Content = Content::Items {
    media_type: "application/json",
    begin: r#"{"currency":"eur","items":["#,
    item: r#"{"id":#,"amount":#},"#,
    end: "{}]}",
};

/// The name of each subject, with the instructions of one request.
type Counts = Vec<(String, f64)>;

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let old = PathBuf::from(text("OLD_COMMAND").ok_or("OLD_COMMAND is not set")?);
    let new = new_command();

    let mut result = json!({});
    println!("  {:<24}{:>10}{:>10}{:>8}", "", "old", "new", "times");
    let wanted = text("SUBJECTS");
    let mut compare = |setup: &str, count: &dyn Fn(&Path) -> Fallible<Counts>| -> Fallible<()> {
        if wanted
            .as_ref()
            .is_some_and(|names| !names.split(',').any(|name| name == setup))
        {
            return Ok(());
        }

        for ((name, old), (_, new)) in count(&old)?.into_iter().zip(count(&new)?) {
            let times = round(new / old, 3);
            println!("  {name:<24}{old:>10.0}{new:>10.0}{times:>8.3}");
            result[name] = json!({ "old": old.round(), "new": new.round(), "times": times });
        }
        Ok(())
    };

    for execution in ["inline", "detached"] {
        compare(execution, &|command| after_into(bench, command, execution))?;
    }
    for (name, rule) in [
        ("run_defaults", Rule::Default),
        ("run_same_rule", Rule::With(json!({}))),
        ("run_token_unmarked", Rule::Token),
    ] {
        compare(name, &|command| under_run(bench, command, name, &rule))?;
    }
    Ok(result)
}

fn after_into(bench: &Bench, command: &Path, execution: &str) -> Fallible<Counts> {
    let (callgrind, redis) = (Callgrind::new()?, RedisServer::start());
    let envoy = callgrind.envoy();
    let shop = ShopEnvoy::protected(bench, execution, command, &envoy, execution, &redis)?;

    let subjects = [
        uncovered(&shop.payments, "GET"),
        uncovered(&shop.payments, "POST"),
        shop.payments.clone(),
    ];
    let counts = count_each(&callgrind, &subjects)?;

    shop.check_protection(execution)?;
    Ok(counts)
}

fn under_run(bench: &Bench, binary: &Path, name: &str, rule: &Rule) -> Fallible<Counts> {
    let callgrind = Callgrind::new()?;
    let mut command = Command::new(binary);
    command.env("ENVOY_PATH", callgrind.envoy());
    let instance = Instance::start_command(bench, name, command, rule, &EMBEDDED_STORE, None)?;

    let payments = Subject {
        processes: instance.envoy(),
        ..instance.subject.clone()
    };
    let in_json = Subject {
        name: format!("{name}_json"),
        content: JSON,
        ..payments.clone()
    };
    let counts = count_each(
        &callgrind,
        &[uncovered(&payments, "GET"), payments, in_json],
    )?;

    instance.stop();
    Ok(counts)
}

fn count_each(callgrind: &Callgrind, subjects: &[Subject]) -> Fallible<Counts> {
    subjects
        .iter()
        .map(|subject| Ok((subject.name.clone(), callgrind.instructions(subject)?)))
        .collect()
}
