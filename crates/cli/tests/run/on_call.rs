//! An operator's mistakes with `resolve` and `forget` never make a payment run again by accident.
//!
//! Each test runs the file of `init`, with its records in `records.db`. The `instance` of a 424
//! names its record.

use idempotency::record::{Owner, row};
use idempotency_sql_store::{Key, Location, execute};
use testkit::cli::{Cli, Running, run_in, url};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::{FakeService, PATIENCE, Reply, Request, new_payment, refusal};

/// Lets a new payment fail. Returns its key, its request, and the `instance` of its 424.
async fn failed(running: &Running, path: &str) -> (String, Request, String) {
    let (key, payment) = new_payment(path);
    running.ask(&payment).await;
    let retry = running.ask(&payment).await;
    assert_eq!(retry.kind(), refusal(424, "failed"));
    (
        key,
        payment,
        retry.json()["instance"].as_str().unwrap().to_owned(),
    )
}

/// The checks share one `run`, and the first three share one failed payment.
#[tokio::test(flavor = "multi_thread")]
async fn a_typo_is_corrected_and_an_orders_number_selects_no_record() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    service.respond("/orders", Reply::status(500));
    let running = Running::init(scratch.path(), &url(&service), &[]).await;
    let (key, payment, instance) = failed(&running, "/orders/A-1042/pay").await;

    assert_find_needs_the_whole_order_number(&scratch);
    assert_a_short_number_names_no_record(&scratch);
    assert_a_typo_needs_replace(&scratch, &instance);

    // The retry gets the corrected body.
    let retry = running.ask(&payment).await;
    assert_eq!(
        (retry.status, &*retry.text(), service.executions_of(&key)),
        (201, r#"{"id": "pay-1"}"#, 1)
    );

    // The record names the author of the correction, and still knows its original failure.
    let resolved =
        run_in(scratch.path(), &["inspect", "--json", &instance]).json()["resolved"].take();
    assert_eq!(
        [&resolved["by"], &resolved["from"]],
        ["ann", "failed status"]
    );

    assert_a_response_of_the_service_is_not_replaced(&running, &scratch).await;
}

/// The store has one record, whose path is `/orders/A-1042/pay`.
fn assert_find_needs_the_whole_order_number(scratch: &Scratch) {
    for (clue, count) in [("A-1042", 1), ("path=A-1042", 1), ("A-104", 0)] {
        let listed = run_in(scratch.path(), &["list", "--json", "--find", clue]);
        assert_eq!(listed.out.matches("redis_key").count(), count, "{listed:?}");
    }
}

/// An order's number such as 3418 could also be the beginning of an unrelated record's name.
fn assert_a_short_number_names_no_record(scratch: &Scratch) {
    for command in [&["resolve", "--release"][..], &["forget"]] {
        run_in(scratch.path(), &[command, &["3418", "--yes"]].concat())
            .expect(exit::USAGE, "may be an order's number");
    }
}

/// The operator resolves the failed record with a body that lacks its last brace, and corrects it.
fn assert_a_typo_needs_replace(scratch: &Scratch, instance: &str) {
    let resolve = |more: &[&str]| {
        let command = ["resolve", instance, "--status=201", "--yes"];
        run_in(scratch.path(), &[&command[..], more].concat())
    };
    resolve(&["--replace"]).expect(exit::REFUSED, "it has no resolution to replace");

    // The typo is stored, with a warning.
    resolve(&["--data", r#"{"id": "pay-1"#]).expect(0, "it is no valid JSON");

    // The refusal must not suggest `forget`, which would let the payment run again.
    let refused = resolve(&[]).expect(exit::REFUSED, "`resolve --replace` corrects");
    assert!(!refused.err.contains("forget"));

    resolve(&["--replace", "--data", r#"{"id": "pay-1"}"#, "--by", "ann"]).expect(0, "Replaced");
}

async fn assert_a_response_of_the_service_is_not_replaced(running: &Running, scratch: &Scratch) {
    let (key, paid) = new_payment("/pay");
    let first = running.ask(&paid).await;
    assert!(running.ask(&paid).await.replays(&first));

    let own = [
        "resolve",
        "--key",
        &key,
        "--scope",
        "x-account-id=alice",
        "--replace",
        "--status=201",
        "--yes",
    ];
    run_in(scratch.path(), &own).expect(exit::REFUSED, "it has the service's own response");
}

/// A way to write the list of names that `forget -` reads.
struct ListCase {
    /// The text before the first name.
    before: &'static str,
    /// The text between two names.
    between: &'static str,
    exit_code: i32,
    /// How often each payment has run after a retry: twice if its record was forgotten.
    executions: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_is_changed_whole_or_not_at_all() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    service.respond("/pay", Reply::status(500));
    let running = Running::init(scratch.path(), &url(&service), &[]).await;

    #[rustfmt::skip]
    let cases = [
        ListCase { before: "", between: " ", exit_code: 0, executions: 2 },
        ListCase { before: "", between: "\r", exit_code: 0, executions: 2 },
        // A file from Windows, with a byte order mark.
        ListCase { before: "\u{feff}", between: "\r\n", exit_code: 0, executions: 2 },
        ListCase { before: "", between: " and ", exit_code: 2, executions: 1 },
        ListCase { before: "", between: ", ", exit_code: 2, executions: 1 },
    ];
    for case in cases {
        assert_list_case(&running, &service, &scratch, case).await;
    }
}

/// Lets two payments fail, gives their records to `forget -` in one list, and retries both.
async fn assert_list_case(
    running: &Running,
    service: &FakeService,
    scratch: &Scratch,
    case: ListCase,
) {
    let ListCase {
        before,
        between,
        exit_code,
        executions,
    } = case;
    let failures = [failed(running, "/pay").await, failed(running, "/pay").await];

    // The second record is named twice, by its short ID: the first 8 digits of its name.
    let [(_, _, first), (_, _, second)] = &failures;
    let short_id = &second.rsplit('/').next().unwrap()[..8];
    let names = [before, first.as_str(), between, short_id, between, short_id].concat();
    Cli::new(&["forget", "-", "--yes"])
        .input(names.as_bytes())
        .current_dir(scratch.path())
        .run()
        .expect(exit_code, "");

    for (key, payment, _) in &failures {
        running.ask(payment).await;
        assert_eq!(service.executions_of(key), executions, "{between:?}");
    }
}

/// To notice a store that loses records, a worker now and then probes a record that it wrote. The
/// reply `Stale` counts as a loss, so the owner of a forgotten record must get `Applied`.
#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_an_operator_forgets_is_no_loss_of_the_store() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let running = Running::init(scratch.path(), &url(&service), &[]).await;
    let run = |arguments: &[&str]| run_in(scratch.path(), arguments).expect(0, "");
    let (key, payment) = new_payment("/pay");
    let first = running.ask(&payment).await;
    assert!(running.ask(&payment).await.replays(&first));

    let record = run(&[
        "inspect",
        "--json",
        "--key",
        &key,
        "--scope",
        "x-account-id=alice",
    ])
    .json();
    let [name, owner] = ["redis_key", "owner"].map(|member| record[member].as_str().unwrap());
    run(&["forget", name, "--yes"]);

    // The test sends that probe itself, as the record's owner and as another owner.
    let mut store = Location::File(scratch.path().join("records.db"))
        .connect(PATIENCE)
        .unwrap();
    let mut probe = |owner: u128| {
        let owner = Owner::from_bytes(owner.to_be_bytes());
        execute(
            &mut *store,
            Key::parse(name.as_bytes()).unwrap(),
            row::Request::Probe { owner },
        )
        .unwrap()
    };

    let owner = u128::from_str_radix(owner, 16).unwrap();
    let another_owner = !owner;
    assert_eq!(probe(owner), row::Reply::Applied);
    assert_eq!(probe(another_owner), row::Reply::Stale);

    // For `list` and for a retry, the record is gone.
    assert_eq!(run(&["list", "--json"]).out, "");
    assert!(running.ask(&payment).await.ran() && service.executions_of(&key) == 2);
}
