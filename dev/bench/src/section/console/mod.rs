//! The console and the record commands on a million records: how long an operator waits, and what
//! that costs Redis. The three consoles are measured side by side, since they mostly wait.

mod commands;
pub mod failure;
mod share;
mod stock;
mod tab;

use std::process::Command;
use std::sync::OnceLock;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use idempotency::config::RecordFormat;
use serde_json::{Value, json};

use testkit::operator::Operator;
use testkit::process::peak_resident_bytes;
use testkit::record::PREFIX;
use testkit::{Console, unique_key};

use self::stock::{Servers, Stock};
use self::tab::Tab;
use crate::turns::round;
use crate::{Bench, Fallible, new_command, number, wait};

/// How long the other surveys are watched after the search for a record ID, to which they give way.
const AFTERWARDS: Duration = Duration::from_secs(15);

/// How long an operator has waited.
struct Waits {
    first_page: Duration,
    whole: Duration,
}

pub fn measure(_: &Bench) -> Fallible<Value> {
    let records = u64::from(number("RECORDS", 1_000_000)?);
    if records < 20_000 {
        return Err("RECORDS: at least 20000, so that each state occurs".into());
    }

    let began = Instant::now();
    let stocks = [
        (
            "compact",
            Stock::fill(Servers::one(), RecordFormat::Compact, records)?,
        ),
        (
            "hash",
            Stock::fill(Servers::one(), RecordFormat::Hash, records)?,
        ),
        (
            "cluster",
            Stock::fill(Servers::cluster(), RecordFormat::Compact, records)?,
        ),
    ];
    println!(
        "  {records} records in each store after {} s",
        began.elapsed().as_secs()
    );

    let figures = thread::scope(|scope| {
        stocks
            .each_ref()
            .map(|(_, stock)| scope.spawn(|| visit(stock)))
            .map(join)
    });
    let mut stores = json!({});
    for ((name, stock), figures) in stocks.iter().zip(figures) {
        stores[name] = figures.map_err(|error| format!("{name}: {error}"))?;
        for (figure, value) in commands::blocked_payments(&new_command(), stock)? {
            stores[name][figure] = value;
        }
    }
    print(&stores);

    let list_memory = commands::memory(&new_command(), &stocks[0].1)?;
    drop(stocks);
    Ok(json!({
        "records": records,
        "window_seconds": share::WINDOW,
        "stores": stores,
        "list_memory": list_memory,
        "growth": commands::growth(&new_command(), records / 20)?,
    }))
}

/// Starts a console, and uses it.
fn visit(stock: &Stock) -> Fallible<Value> {
    let primaries = stock.servers.primaries();
    let mut command = Command::new(new_command());
    command.arg("console").args(stock.servers.options());
    let console = Console::start(command);
    let operator = wait(Operator::sign_in(console.url()));
    let servers: Vec<u32> = primaries.iter().map(|primary| primary.pid()).collect();

    // The search comes first, or it could find its record in the overview's list.
    let (search, search_share) =
        share::largest_during(&servers, || search_for_refusal(&operator, 0))?;
    let (overview, overview_share) = share::largest_during(&servers, || count(&operator, stock))?;
    let (crowded, crowded_share) = share::largest_during(&servers, || all_at_once(&operator))?;
    let memory = peak_resident_bytes(console.process.pid());
    drop(console);

    let idle = share::least(&servers);
    let seconds = |time: Duration| round(time.as_secs_f64(), 1);
    let percent = |share: f64| round(100.0 * share, 1);
    Ok(json!({
        "first_page_seconds": round(search.first_page.max(overview.first_page).max(crowded.first_page).as_secs_f64(), 2),
        "overview_seconds": seconds(overview.whole),
        "search_seconds": seconds(search.whole),
        "search_beside_others_seconds": seconds(crowded.whole),
        "redis_percent_overview": percent(overview_share - idle),
        "redis_percent_search": percent(search_share - idle),
        "redis_percent_all_at_once": percent(crowded_share - idle),
        "redis_percent_idle": percent(idle),
        "peak_resident_mib": round(memory as f64 / f64::from(1 << 20), 1),
    }))
}

/// Waits for the whole overview, and checks its counts.
fn count(operator: &Operator, stock: &Stock) -> Fallible<Waits> {
    let mut tab = Tab::overview(operator);
    let whole = tab.fill_in(|| false);
    let totals = tab.page.part("survey").replace(',', "");
    for (state, count) in stock.counts() {
        if !totals.contains(&format!(" {count} {state}")) {
            return Err(
                format!("{count} records are {state}, but the overview says: {totals}").into(),
            );
        }
    }
    Ok(Waits {
        first_page: tab.came_in,
        whole,
    })
}

/// Pastes the 424 of a record, and waits for the end of the search.
fn search_for_refusal(operator: &Operator, number: u64) -> Fallible<Waits> {
    let key = stock::key(number);
    let instance = format!(
        "urn:envoy-idempotency:records/{}",
        &key[PREFIX.len()..][..8]
    );
    let mut tab = Tab::search(
        operator,
        &json!({"status": 424, "instance": instance}).to_string(),
    );

    let whole = tab.fill_in(|| false);
    if !tab.page.records("matches").contains(&key) {
        return Err(format!("the search does not find {key}").into());
    }
    Ok(Waits {
        first_page: tab.came_in,
        whole,
    })
}

/// Searches for a refusal while a new overview and a search for a request id fill in.
fn all_at_once(operator: &Operator) -> Fallible<Waits> {
    wait(operator.get("/?again")).expect(303, "");
    let others = [
        Tab::overview(operator),
        Tab::search(operator, &unique_key()),
    ];

    let ended = OnceLock::<Instant>::new();
    let is_enough = || ended.get().is_some_and(|at| at.elapsed() > AFTERWARDS);
    thread::scope(|scope| {
        for mut tab in others {
            scope.spawn(move || tab.fill_in(is_enough));
        }
        let waits = search_for_refusal(operator, 1);
        ended.get_or_init(Instant::now);
        waits
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn print(stores: &Value) {
    let stores = || stores.as_object().into_iter().flatten();
    println!(
        "  {:<30}{}",
        "",
        stores()
            .map(|(name, _)| format!("{name:>10}"))
            .collect::<String>()
    );

    for figure in stores()
        .take(1)
        .filter_map(|(_, figures)| figures.as_object())
        .flat_map(|figures| figures.keys())
    {
        let cells = stores().map(|(_, figures)| format!("{:>10}", figures[figure].to_string()));
        println!("  {figure:<30}{}", cells.collect::<String>());
    }
}
