//! A long scan rests between its pages, so that the database has time for payments.

use std::time::Duration;

use idempotency_records::clock;
use idempotency_records::pace::Pace;
use idempotency_records::scan::Selection;
use idempotency_records::store::Store;
use idempotency_sql_store::Location;
use testkit::PATIENCE;
use testkit::cli::database::Database;
use testkit::record::PREFIX;
use testkit::scratch::Scratch;

/// Scans on a virtual clock that only the rests move, and returns when each record was read.
fn read_times(store: &Store, selection: Selection<'_>) -> Vec<Duration> {
    let mut scan = store.open().unwrap().scans(selection).unwrap().remove(0);
    let mut pace = Pace::default();
    let start = clock::now();
    let mut rested = Duration::ZERO;
    let mut times = Vec::new();

    while !scan.is_done() {
        let read = scan.step(&mut |_| true).unwrap();
        times.extend(read.found.iter().map(|_| rested));
        rested += pace.charge_step(&mut *scan, start + rested);
    }
    times
}

#[test]
fn a_scan_slows_down_after_ten_thousand_rows_and_still_counts_all() {
    let folder = Scratch::new();
    let database = Database::create(folder.path().join("records.db").to_str().unwrap());
    database.complete_all(0..20_000);
    let store = Store::Database {
        location: Location::parse(&database.address, folder.path()).unwrap(),
        timeout: PATIENCE,
    };

    let times = read_times(&store, Selection::all(PREFIX));
    assert_eq!(times.len(), 20_000);
    assert_eq!(times[9_999], Duration::ZERO);
    // Four paced pages precede the last one. A slow machine only rests longer.
    assert!(
        times[19_999] >= Duration::from_millis(240),
        "{:?}",
        times.last()
    );

    let newest = database.completed(20_000, b"paid");
    let listed = database
        .run(&["list", "--newest", "--limit", "10", "--object"])
        .json();
    assert_eq!(listed["records"][0]["redis_key"], newest);
    assert_eq!(listed["scanned"], 20_001);
    assert_eq!(listed["limit_reached"], true);
}
