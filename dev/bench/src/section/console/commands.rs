//! The record commands and the console's pages on each kind of store, at one size and at ten times
//! that. The configuration has many regex rules.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use idempotency::config::RecordFormat;
use serde_json::{Map, Value, json};

use testkit::cli::Config;
use testkit::cli::database::Database;
use testkit::operator::{Operator, path_of};
use testkit::process::peak_resident_bytes;
use testkit::record::PREFIX;
use testkit::{Console, Postgres};

use super::stock::{Servers, Stock};
use super::tab::Tab;
use crate::turns::round;
use crate::{Fallible, wait};

const STORES: [&str; 4] = ["compact", "hash", "sqlite", "postgres"];
const REGEX_RULES: usize = 200;
/// One record of so many in a database is failed, as in a [`Stock`].
const RECORDS_PER_FAILURE: u64 = 100;

/// The command, with the options that name a store and a configuration.
struct Client<'a> {
    program: &'a Path,
    options: Vec<String>,
}

/// Seconds, by what was timed.
type Times = Vec<(&'static str, f64)>;

/// Times everything on `records` and on a tenth of them.
pub fn growth(program: &Path, records: u64) -> Fallible<Value> {
    let mut stores = json!({});
    for store in STORES {
        let small = time_store(program, store, records / 10)?;
        let large = time_store(program, store, records)?;

        println!("\n  {store:<30}{:>10}{records:>10}     ratio", records / 10);
        for ((name, small), (_, large)) in small.into_iter().zip(large) {
            let ratio = large / small;
            println!("  {name:<30}{small:>9.2}s{large:>9.2}s{ratio:>10.1}");
            stores[store][name] =
                json!({"seconds": [round(small, 2), round(large, 2)], "ratio": round(ratio, 1)});
        }
    }
    Ok(json!({"records": [records / 10, records], "stores": stores}))
}

/// Compares the search for blocked payments with a scan that reads every record.
pub fn blocked_payments(program: &Path, stock: &Stock) -> Fallible<Map<String, Value>> {
    let client = Client::for_redis(program, stock);
    let blocked = client.time(&["list", "--state", "failed,abandoned"])?;
    let whole = client.time(&["list", "--state", "unreadable"])?;

    Ok(Map::from_iter([
        ("list_blocked_seconds".into(), round(blocked, 1).into()),
        (
            "list_blocked_per_full_scan".into(),
            round(blocked / whole, 2).into(),
        ),
    ]))
}

/// Compares the memory for listing all of `stock` with that for a fifth as many records.
pub fn memory(program: &Path, stock: &Stock) -> Fallible<Value> {
    let fifth = Stock::fill(Servers::one(), RecordFormat::Compact, stock.records / 5)?;
    let small = peak_mib_of_list(program, &fifth)?;
    let large = peak_mib_of_list(program, stock)?;

    println!(
        "\n  list --json takes {small:.0} MiB for {} records, and {large:.0} MiB for {}",
        fifth.records, stock.records
    );
    Ok(json!({
        "records": [fifth.records, stock.records],
        "peak_resident_mib": [round(small, 1), round(large, 1)],
        "ratio": round(large / small, 2),
    }))
}

fn peak_mib_of_list(program: &Path, stock: &Stock) -> Fallible<f64> {
    // So many lines don't fit in the pipe, so the command still runs.
    const LAST_LINES: usize = 500;

    let mut list = Client::for_redis(program, stock).command(&["list", "--json"]);
    let mut list = list.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let mut lines = BufReader::new(list.stdout.take().ok_or("no pipe")?).lines();

    let records = usize::try_from(stock.records)?;
    let first = lines.by_ref().take(records - LAST_LINES).count();
    let peak = peak_resident_bytes(list.id());
    let listed = first + lines.count();
    if !list.wait()?.success() || listed != records {
        return Err(format!("list has {listed} of {records} records").into());
    }
    Ok(peak as f64 / f64::from(1 << 20))
}

fn time_store(program: &Path, store: &str, records: u64) -> Fallible<Times> {
    let folder = tempfile::tempdir()?;
    let time_database = |address: &str| {
        let options = vec!["--store".to_owned(), address.to_owned()];
        time_all(Client { program, options })
    };
    let time_redis = |format| {
        let stock = Stock::fill(Servers::one(), format, records)?;
        time_all(Client::for_redis(program, &stock))
    };

    match store {
        "compact" => time_redis(RecordFormat::Compact),
        "hash" => time_redis(RecordFormat::Hash),
        "sqlite" => {
            let file = folder.path().join("records.db").display().to_string();
            let key = format!("CAST('{PREFIX}' || randomblob(32) AS BLOB)");
            let copy = prepare_database(&file, "records", &key, records);
            rusqlite::Connection::open(&file)?.execute_batch(&copy)?;
            time_database(&file)
        }
        _ => {
            let server = Postgres::start();
            let key = format!("'{PREFIX}'::bytea || sha256(n::text::bytea)");
            let copy = prepare_database(&server.url(), "idempotency_v1.records", &key, records);
            server.sql(&format!("{copy}; ANALYZE"));
            time_database(&server.url())
        }
    }
}

/// Creates a database with a failed and a completed record, and returns the statement that copies
/// them until there are `records`. `key` is the SQL for the key of copy `n`.
fn prepare_database(address: &str, table: &str, key: &str, records: u64) -> String {
    let database = Database::create(address);
    database.failed(u64::MAX);
    database.completed(1, include_bytes!("../../../samples/payment.json"));

    format!(
        "WITH RECURSIVE numbers (n) AS (SELECT 3 UNION ALL SELECT n + 1 FROM numbers WHERE n < {records})
        INSERT INTO {table} SELECT {key}, version, expires, open_since, head, response
        FROM numbers JOIN {table} ON (open_since IS NOT NULL) = (n % {RECORDS_PER_FAILURE} = 0)"
    )
}

fn time_all(mut client: Client<'_>) -> Fallible<Times> {
    let regex_rules = (0..REGEX_RULES).map(|number| {
        let path = json!({"regex": format!("/shops/[^/]+/orders/[0-9]+/action-{number}")});
        json!({"name": format!("action-{number}"), "match": {"path": path}, "scope": "shared"})
    });
    let payments = json!({"name": "payments", "scope": "shared"});
    let config = Config::from_rules(regex_rules.chain([payments]).collect());
    client
        .options
        .extend(["--config".to_owned(), config.file()]);

    let failed = client
        .command(&["list", "--state", "failed", "--json"])
        .output()?;
    let first = failed.stdout.lines().next();
    let first: Value = serde_json::from_str(&first.ok_or("no record is failed")??)?;
    let key = first["redis_key"].as_str().ok_or("no redis_key")?;
    let short_id = &key[PREFIX.len()..][..8];

    #[rustfmt::skip]
    let commands: [(_, &[&str]); 8] = [
        ("list", &["list"]),
        ("list --state", &["list", "--state", "failed,abandoned"]),
        ("list --summary", &["list", "--summary"]),
        ("list --limit", &["list", "--newest", "--limit", "10"]),
        ("list --find", &["list", "--find", "ORD-42", "--object"]),
        ("inspect by short ID", &["inspect", short_id]),
        ("inspect by key", &["inspect", "--redis-key", key]),
        ("resolve --dry-run", &["resolve", "--redis-key", key, "--status", "201", "--dry-run"]),
    ];
    let mut times = Times::new();
    for (name, arguments) in commands {
        times.push((name, client.time(arguments)?));
    }
    times.extend(time_pages(&client, key));

    let mut release = client.command(&["resolve", "--redis-key", "-", "--release", "--yes"]);
    release.stdin(File::open(config.put("failed.json", &failed.stdout))?);
    times.push(("release all failed", time(release)?));
    Ok(times)
}

/// The time until each page is complete.
fn time_pages(client: &Client<'_>, key: &str) -> Times {
    let console = Console::start(client.command(&["console"]));
    let operator = wait(Operator::sign_in(console.url()));

    let pages = [
        ("page of a record", path_of(key)),
        ("page of blocked payments", "/search?state=unknown".into()),
        ("page of a search", "/search?q=ORD-42".into()),
        ("overview", "/?".into()),
    ];
    let time_page = |(name, path)| {
        let whole = Tab::open(&operator, path).fill_in(|| false);
        (name, whole.as_secs_f64())
    };
    pages.map(time_page).into()
}

impl<'a> Client<'a> {
    fn for_redis(program: &'a Path, stock: &Stock) -> Self {
        Self {
            program,
            options: stock.servers.options(),
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.program);
        command.args(arguments).args(&self.options);
        command
    }

    fn time(&self, arguments: &[&str]) -> Fallible<f64> {
        time(self.command(arguments))
    }
}

/// Runs a command that must succeed, and returns its seconds.
fn time(mut command: Command) -> Fallible<f64> {
    let began = Instant::now();
    let ended = command.stdout(Stdio::null()).output()?;
    if !ended.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&ended.stderr)).into());
    }
    Ok(began.elapsed().as_secs_f64())
}
