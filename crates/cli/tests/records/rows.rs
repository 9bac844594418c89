//! The names of records on standard input, as people, programs and spreadsheets write them.
//!
//! `forget -` reads one record from each line. In a template, KEY stands for the record's key in
//! Redis, DIGITS for its 64 digits without the prefix, and SHORT for the first eight of them.

use testkit::RedisServer;
use testkit::cli::{Cli, Ended, run};
use testkit::exit;

const SHORT_ID: &str = "eb19260d";

/// Makes the one failed record, whose ID is `SHORT_ID` filled up with "a". Returns its key.
fn fail(redis: &RedisServer, prefix: &str) -> String {
    let key = format!("{prefix}{SHORT_ID:a<64}");
    redis.command(&["RENAME", &redis.failed(1), &key]);
    key
}

fn fill_in(template: &str, key: &str) -> String {
    template
        .replace("KEY", key)
        .replace("DIGITS", &key[key.len() - 64..])
        .replace("SHORT", SHORT_ID)
}

/// Runs `forget -`. It must never take another column for the name of a missing record.
fn forget(redis: &RedisServer, input: &[u8]) -> Ended {
    let arguments = ["forget", "-", "--yes", "--redis", &redis.url()];
    let ended = Cli::new(&arguments).input(input).run();
    assert!(!ended.err.contains("no record"), "{ended:?}");
    ended
}

#[test]
fn a_quoted_name_and_a_row_with_more_columns_select_their_record() {
    let redis = RedisServer::start();
    for template in [
        "\"KEY\"\r\n",
        "'KEY'",
        "“KEY”",
        "KEY,",
        "KEY,paid",
        "KEY;paid;12,50",
        "KEY\t20261231",
        "KEY,4bf92f3577b34da6a3ce929d0e0e4736",
        "\"KEY\",\"paid, twice\"\n,,\n",
        "| KEY | paid |",
        "[\"KEY\"]",
        "DIGITS,paid",
        "\"SHORT\"",
        "SHORT paid",
        "SHORT,paid",
        "idem:SHORT",
        "urn:envoy-idempotency:records/SHORT,paid",
        r#"{"detail": "It has failed.", "record": "DIGITS"}"#,
    ] {
        let key = fail(&redis, "idem:");
        let row = fill_in(template, &key);

        run(&["inspect", &row, "--redis", &redis.url()]).expect(0, &key);
        forget(&redis, row.as_bytes()).expect(0, "1 of 1 records changed");
        assert_eq!(redis.record(&key), "", "{template}");
    }

    assert_a_row_need_not_be_utf_8(&redis);
}

fn assert_a_row_need_not_be_utf_8(redis: &RedisServer) {
    let key = fail(redis, "idem:");
    let in_windows_1252 = [key.as_bytes(), b";M\xfcller"].concat();
    forget(redis, &in_windows_1252).expect(0, "1 of 1 records changed");
}

#[test]
fn a_key_of_another_prefix_needs_no_configuration() {
    let redis = RedisServer::start();
    for (prefix, template) in [("shop:", "\"KEY\",paid"), ("shop|", "KEY paid")] {
        let key = fail(&redis, prefix);
        forget(&redis, fill_in(template, &key).as_bytes()).expect(0, "1 of 1 records changed");
    }
}

#[test]
fn a_line_that_is_not_understood_is_named_and_changes_nothing() {
    let redis = RedisServer::start();
    let key = fail(&redis, "idem:");
    for (template, code, says) in [
        // The name is not in the first column, or a second column could be a name too.
        (
            "ORD-42,KEY",
            exit::USAGE,
            "line 2 has what may be a record's name",
        ),
        (
            "# KEY",
            exit::USAGE,
            "line 2 has what may be a record's name",
        ),
        (
            "KEY,0badcafe",
            exit::USAGE,
            "line 2 has what may be a record's name",
        ),
        (
            "SHORT,20261231",
            exit::USAGE,
            "line 2 has what may be a record's name",
        ),
        // No line names a record. In the last, a spreadsheet has turned a short ID into a number.
        ("", exit::REFUSED, "standard input is empty"),
        ("key=DIGITS", exit::REFUSED, "line 2 is skipped"),
        ("20261231,paid", exit::REFUSED, "line 2 is skipped"),
        ("1.23457E+07", exit::REFUSED, "line 2 is skipped"),
    ] {
        // The empty first line makes the template line 2.
        let input = format!("\r\n{}\r\n", fill_in(template, &key));
        forget(&redis, input.as_bytes()).expect(code, says);
        assert_ne!(redis.record(&key), "", "{template}");
    }

    assert_a_heading_is_skipped_and_its_row_changed(&redis, &key);
}

fn assert_a_heading_is_skipped_and_its_row_changed(redis: &RedisServer, key: &str) {
    forget(redis, format!("record,note\n{key},paid\n").as_bytes())
        .expect(exit::REFUSED, "line 1 is skipped")
        .expect(exit::REFUSED, "1 of 2 records changed");
}
