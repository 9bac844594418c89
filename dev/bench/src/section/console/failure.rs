//! The time from a failure among a million records to the status query of `settle`, and to the
//! console's match for its label. The benchmark writes the failure and its entry in the ring
//! itself.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, thread};

use idempotency::config::RecordFormat;
use serde_json::{Value, json};

use testkit::record::{self, PREFIX};
use testkit::{Console, Operator, Process, RawReply, RawService, RedisServer, hints};

use super::stock::{Servers, Stock};
use super::tab::Tab;
use super::{join, print};
use crate::turns::round;
use crate::{Bench, Fallible, number, text, wait};

/// The failures for each command and store, of which the slowest counts.
const FAILURES: u64 = 3;
/// How long to wait for each. The first that takes longer ends the command's turn.
const LIMIT: Duration = Duration::from_secs(40);
const TARGET: Duration = Duration::from_secs(5);
const SECRET: &str = "whsec_c2VjcmV0LW9mLXRoZS10ZXN0cy13aXRoLTMyLWJ5dGU=";

/// The endpoint of `settle`, which settles nothing.
struct Service {
    service: RawService,
    /// The body of each status query, and when it came.
    questions: Arc<Mutex<Vec<(String, Instant)>>>,
}

/// The longest waits. One that has reached `LIMIT` was given up.
#[derive(Default)]
struct Waits {
    question: Duration,
    find: Duration,
}

pub fn measure(_: &Bench) -> Fallible<Value> {
    let records = u64::from(number("RECORDS", 1_000_000)?);
    let stocks = [
        (
            "one",
            Stock::fill(Servers::one(), RecordFormat::Compact, records)?,
        ),
        (
            "cluster",
            Stock::fill(Servers::cluster(), RecordFormat::Compact, records)?,
        ),
    ];
    for (_, stock) in &stocks {
        hints::append(&stock.servers.primaries(), &stock.failed_keys());
    }

    let mut commands = vec![("", crate::new_command())];
    commands.extend(text("OLD_COMMAND").map(|old| ("old_", PathBuf::from(old))));

    let mut stores = json!({});
    for (turn, (age, command)) in (0..).zip(&commands) {
        let waits = thread::scope(|scope| {
            stocks
                .each_ref()
                .map(|(_, stock)| scope.spawn(move || watch(command, stock, turn * FAILURES)))
                .map(join)
        });

        for ((name, _), waits) in stocks.iter().zip(waits) {
            let waits = waits.map_err(|error| format!("{name}: {error}"))?;
            stores[name][format!("{age}question_seconds")] = seconds(waits.question);
            stores[name][format!("{age}find_seconds")] = seconds(waits.find);
            if age.is_empty() && waits.question.max(waits.find) > TARGET {
                println!("  {name}: slower than the target of {TARGET:?}");
            }
        }
    }

    print(&stores);
    Ok(json!({"records": records, "failures": FAILURES, "stores": stores}))
}

fn seconds(wait: Duration) -> Value {
    if wait >= LIMIT {
        return json!(format!("> {}", LIMIT.as_secs()));
    }
    json!(round(wait.as_secs_f64(), 1))
}

/// Starts `settle` and a console, and times the failures with the numbers from `first`.
fn watch(program: &Path, stock: &Stock, first: u64) -> Fallible<Waits> {
    let primaries = stock.servers.primaries();
    let command = |subcommand| {
        let mut command = Command::new(program);
        command.arg(subcommand).args(stock.servers.options());
        command
    };

    let folder = tempfile::tempdir()?;
    let config = folder.path().join("filter.json");
    let rule = json!({"name": "payments", "scope": "shared"});
    let plugin = json!({"store": {"redis": {"cluster": "redis"}}, "rules": [rule]});
    fs::write(&config, plugin.to_string())?;

    let service = Service::start();
    let mut settle = command("settle");
    settle
        .args(["--url", &format!("http://{}/", service.service.addr())])
        .arg("--config")
        .arg(&config)
        .env("IDEMPOTENCY_SETTLE_SECRET", SECRET);
    let settle = Process::start(settle, folder.path().join("output"));
    let console = Console::start(command("console"));
    let operator = wait(Operator::sign_in(console.url()));

    // From its first status query on, `settle` is busy with its scan and with the older failures.
    if service.wait_for("", Instant::now()) >= LIMIT {
        return Err(format!("settle asks nothing: {}", settle.output()).into());
    }

    let mut longest = Waits::default();
    for number in first..first + FAILURES {
        let order = format!("ORD-{number}");
        let key = fail(&primaries, number, &order)?;
        let failed = Instant::now();

        Tab::search(&operator, &order).fill_in_until_listed(&key, LIMIT)?;
        longest.find = longest.find.max(failed.elapsed());
        let question = service.wait_for(&key[PREFIX.len()..], failed);
        longest.question = longest.question.max(question);

        if longest.find.max(longest.question) >= LIMIT {
            break;
        }
    }
    Ok(longest)
}

/// Stores a failed record with the label `order`, notes it in the ring, and returns its key.
fn fail(primaries: &[&RedisServer], number: u64, order: &str) -> Fallible<String> {
    let claim_ref = record::claim_ref(number, 1);
    let redis = hints::owner_of(primaries, &record::name(&claim_ref));

    let key = redis.in_flight(number);
    let labels = json!({"order": order}).to_string();
    redis.set_fields(&key, &[("rule", "payments"), ("labels", &labels)]);
    redis
        .write(&claim_ref, record::failure())
        .map_err(|fault| format!("{fault:?}"))?;

    hints::append(primaries, std::slice::from_ref(&key));
    Ok(key)
}

impl Service {
    fn start() -> Self {
        let questions = Arc::new(Mutex::new(Vec::new()));
        let asked = Arc::clone(&questions);
        let service = wait(RawService::start_with(move |seen, _| {
            let body = String::from_utf8_lossy(&seen.body).into_owned();
            asked.lock().expect("no panic").push((body, Instant::now()));
            RawReply::whole(204, &[], b"")
        }));
        Self { service, questions }
    }

    /// The time from `since` to the first status query that contains `text`, or else `LIMIT`.
    fn wait_for(&self, text: &str, since: Instant) -> Duration {
        loop {
            let questions = self.questions.lock().expect("no panic");
            if let Some((_, at)) = questions.iter().find(|(body, _)| body.contains(text)) {
                return at.saturating_duration_since(since);
            }
            drop(questions);

            if since.elapsed() >= LIMIT {
                return LIMIT;
            }
            thread::sleep(Duration::from_millis(50));
        }
    }
}
