//! The console's search, and the release of several records, on an SQLite file and on PostgreSQL.
//!
//! The database has 2,100 completed records, and two failed ones of the caller `acme`, labelled
//! with the order numbers. By default, a search skips the completed records. The page's
//! section `gaps` says what was not searched.

use idempotency::record::row::Request;
use serde_json::json;
use testkit::cli::command;
use testkit::cli::database::{Database, claim, fail};
use testkit::cli::on_call::OnCall;
use testkit::record::{LEASE, LIFE};

use super::batch::preview_all;

#[tokio::test]
async fn a_search_in_sqlite_reads_the_open_records_first() {
    let folder = tempfile::tempdir().unwrap();
    search_and_release(folder.path().join("records.db").to_str().unwrap()).await;
}

mod postgres {
    #[tokio::test]
    async fn a_search_reads_the_open_records_first() {
        super::search_and_release(&testkit::Postgres::start().url()).await;
    }
}

/// The checks share one database and one console.
async fn search_and_release(address: &str) {
    // PostgreSQL's driver starts its own async runtime, which it can't do on this thread.
    let keys = std::thread::scope(|scope| scope.spawn(|| fill(address)).join().unwrap());
    let operator = OnCall::from_command(command(&["console", "--store", address])).await;

    assert_a_label_finds_its_record(&operator, &keys[1]).await;
    assert_a_miss_says_what_was_not_searched(&operator).await;
    assert_a_long_list_is_cut(&operator).await;
    assert_failed_records_are_released_once(&operator, keys).await;
}

async fn assert_a_label_finds_its_record(operator: &OnCall, key_of_a2: &str) {
    let page = operator
        .search("A-2")
        .await
        .expect(200, "caller acme order A-2")
        .expect(200, "status 500");
    assert_eq!(page.records("matches"), [key_of_a2]);
}

async fn assert_a_miss_says_what_was_not_searched(operator: &OnCall) {
    // No record has the order A-3.
    let gaps = operator
        .search("A-3")
        .await
        .expect(200, "so the record may exist")
        .part("gaps");
    assert!(
        gaps.contains("completed records, which have no labels") && gaps.contains("Search all"),
        "{gaps}"
    );

    // This is the search behind "Search all".
    let gaps = operator
        .filled_in("/search?q=A-3&all&poll")
        .await
        .part("gaps");
    assert!(
        gaps.contains("except for their request ids") && !gaps.contains("Search all"),
        "{gaps}"
    );
}

async fn assert_a_long_list_is_cut(operator: &OnCall) {
    // A list shows 1,000 of the 2,100.
    operator
        .filled_in("/search?state=completed&poll")
        .await
        .expect(200, "And 1,100 more");
}

async fn assert_failed_records_are_released_once(operator: &OnCall, keys: [String; 2]) {
    let form = preview_all(operator, &operator.search("acme").await).await;
    operator.submit(&form).await.expect(200, "Released 2 of 2");
    let colleagues = form.with(&[("by", "ben")]);
    operator
        .submit(&colleagues)
        .await
        .expect(409, "Released 0 of 2");
    assert_eq!(operator.audited("redis_key"), keys);
    operator
        .overview()
        .await
        .expect(200, "0 failed 0 abandoned 0 running 2,100 completed");
}

/// Writes the records, and returns the keys of the failed ones. With fewer completed records, a
/// search would read them all at once, and leave no gaps.
fn fill(address: &str) -> [String; 2] {
    let database = Database::create(address);
    database.complete_all(10..2_110);
    [1, 2].map(|number| {
        let Request::Claim(mut claim) = claim(1, LEASE) else {
            panic!("not a claim")
        };
        claim.provenance.labels =
            json!({"caller": "acme", "order": format!("A-{number}")}).to_string();
        database.make(number, [Request::Claim(claim), fail(LIFE)])
    })
}
