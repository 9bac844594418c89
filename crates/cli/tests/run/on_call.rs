//! An operator's mistakes with `resolve` and `forget` never make a payment run again by accident.
//!
//! Each test runs the file of `init`, with its records in `records.db`. The `instance` of a 424
//! names its record.

use idempotency::record::{Owner, row};
use idempotency_sql_store::{Key, Location, execute};
use testkit::cli::{Cli, Running, run_in, url};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::{Origin, PATIENCE, Reply, Request, new_payment, refusal};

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

#[tokio::test(flavor = "multi_thread")]
async fn a_typo_is_corrected_and_an_orders_number_selects_no_record() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
    origin.respond("/orders", Reply::status(500));
    let running = Running::init(scratch.path(), &url(&origin), &[]).await;
    let run = |arguments: &[&str]| run_in(scratch.path(), arguments);
    let (key, payment, instance) = failed(&running, "/orders/A-1042/pay").await;

    // `--find` takes the order's number from the path, but not a part of it.
    for (clue, count) in [("A-1042", 1), ("path=A-1042", 1), ("A-104", 0)] {
        let listed = run(&["list", "--json", "--find", clue]);
        assert_eq!(listed.out.matches("redis_key").count(), count, "{listed:?}");
    }

    // A short number could be the beginning of any record's name, so it is refused.
    for command in [&["resolve", "--release"][..], &["forget"]] {
        run(&[command, &["3418", "--yes"]].concat())
            .expect(exit::USAGE, "may be an order's number");
    }

    // The operator resolves with a body that lacks its last brace, and only `--replace` corrects
    // that.
    let resolve =
        |more: &[&str]| run(&[&["resolve", &instance, "--status=201", "--yes"], more].concat());
    resolve(&["--replace"]).expect(exit::REFUSED, "it has no resolution to replace");
    resolve(&["--data", r#"{"id": "pay-1"#]).expect(0, "it is no valid JSON");
    assert!(
        !resolve(&[])
            .expect(exit::REFUSED, "`resolve --replace` corrects")
            .err
            .contains("forget")
    );
    resolve(&["--replace", "--data", r#"{"id": "pay-1"}"#, "--by", "ann"]).expect(0, "Replaced");

    let retry = running.ask(&payment).await;
    assert_eq!(
        (retry.status, &*retry.text(), origin.executions_of(&key)),
        (201, r#"{"id": "pay-1"}"#, 1)
    );
    let resolved = run(&["inspect", "--json", &instance]).json()["resolved"].take();
    assert_eq!(
        [&resolved["by"], &resolved["from"]],
        ["ann", "failed status"]
    );

    // Only a resolution can be replaced.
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
    run(&own).expect(exit::REFUSED, "it has the service's own response");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_is_changed_whole_or_not_at_all() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
    origin.respond("/pay", Reply::status(500));
    let running = Running::init(scratch.path(), &url(&origin), &[]).await;

    // Each row has the text before the first name, the separator, and the exit code.
    for (before, between, code) in [
        ("", " ", 0),
        ("", "\r", 0),
        ("\u{feff}", "\r\n", 0),
        ("", " and ", 2),
        ("", ", ", 2),
    ] {
        let failures = [
            failed(&running, "/pay").await,
            failed(&running, "/pay").await,
        ];

        // The second record is named twice, by its short ID.
        let [(_, _, first), (_, _, second)] = &failures;
        let short_id = &second.rsplit('/').next().unwrap()[..8];
        let names = [before, first.as_str(), between, short_id, between, short_id].concat();
        Cli::new(&["forget", "-", "--yes"])
            .input(names.as_bytes())
            .current_dir(scratch.path())
            .run()
            .expect(code, "");

        // Either both records are forgotten and run again, or neither.
        for (key, payment, _) in &failures {
            running.ask(payment).await;
            assert_eq!(
                origin.executions_of(key),
                if code == 0 { 2 } else { 1 },
                "{between:?}"
            );
        }
    }
}

/// Each worker asks for a record of its own now and then, and counts a loss if it gets `Stale`.
#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_an_operator_forgets_is_no_loss_of_the_store() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
    let running = Running::init(scratch.path(), &url(&origin), &[]).await;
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
    assert_eq!(
        [probe(owner), probe(!owner)],
        [row::Reply::Applied, row::Reply::Stale]
    );

    // For `list` and for a retry, the record is gone.
    assert_eq!(run(&["list", "--json"]).out, "");
    assert!(running.ask(&payment).await.ran() && origin.executions_of(&key) == 2);
}
