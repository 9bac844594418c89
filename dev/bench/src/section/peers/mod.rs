//! What protection adds for someone who already runs Envoy: both builds beside other
//! implementations. A peer that can't run, doesn't replay, or is named in `WITHOUT` is reported
//! with the reason.

mod cost;
mod entrants;
mod trial;

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Value, json};

use testkit::envoy::config::repository;

use self::cost::Cost;
use self::entrants::Field;
use crate::load::{Setting, Subject};
use crate::peer::PEERS;
use crate::turns::{Effort, take_turns};
use crate::{Bench, Fallible, text};

/// The fixed arrival rate, in requests per second. The slowest subject carries several times as
/// much on two cores.
const RATE: u32 = 500;

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let without = text("WITHOUT").unwrap_or_default();
    let without: Vec<&str> = without.split_terminator(',').collect();
    if let Some(unknown) = without
        .iter()
        .find(|name| PEERS.iter().all(|peer| peer.name != **name))
    {
        return Err(format!("WITHOUT: no peer {unknown}").into());
    }
    let (mut field, mut not_measured) = (Field::default(), BTreeMap::new());
    field.enter_filters(bench)?;
    for peer in &PEERS {
        if without.contains(&peer.name) {
            not_measured.insert(peer.name, "left out".to_owned());
        } else if let Err(error) = field.enter_peer(bench, peer) {
            not_measured.insert(peer.name, error.to_string());
        }
    }
    let protected = field.entrants.iter().map(|entrant| &entrant.subject);
    let subjects: Vec<Subject> = field.baselines.iter().chain(protected).cloned().collect();
    // The two loads share a round's time. The paced one sends fewer requests, so it gets more.
    let share = |part: f64| Effort {
        time: bench.effort.time.mul_f64(part),
        ..bench.effort
    };
    let loaded = take_turns(&subjects, Setting::USUAL, share(0.4))?;
    let paced = take_turns(
        &subjects,
        Setting {
            rate: Some(RATE),
            ..Setting::USUAL
        },
        share(0.6),
    )?;

    let mut costs: Vec<Cost> = field
        .entrants
        .iter()
        .filter_map(|entrant| Cost::from_measurements(entrant, &loaded, &paced))
        .collect();
    costs.sort_by(|one, other| one.cpu_with_redis.total_cmp(&other.cpu_with_redis));
    print!("\n{}", cost::table(&costs));
    for (name, reason) in &not_measured {
        println!("Not measured: {name}: {reason}");
    }
    let is_recorded = std::env::var_os("CHECK").is_none() && text("SUBJECTS").is_none();
    let folder = repository().join(if is_recorded { "docs/images" } else { "target" });
    fs::write(folder.join("peers.svg"), cost::picture(&costs))?;
    Ok(json!({
        "peers": costs.iter().map(Cost::json).collect::<Vec<_>>(), "not_measured": not_measured,
        "settings": [loaded.json(), paced.json()],
    }))
}
