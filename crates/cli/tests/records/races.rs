//! A record changes while `forget` or `resolve` waits at its confirmation prompt. The command must
//! then change nothing.
//!
//! Owner 1, whose token is 16 bytes of 01, creates each record. Owner 2 is a retry.

use std::time::Duration;

use idempotency::config::RecordFormat;
use idempotency::store::{ClaimReply, Write, WriteReply};
use serde_json::json;
use testkit::cli::{Cli, Config, run};
use testkit::exit;

use testkit::RedisServer;
use testkit::record::{LEASE, LIFE, claim_for, claim_ref, completion, failure};

/// Each command that changes a record.
const CHANGES: [&[&str]; 3] = [
    &["forget"],
    &["resolve", "--release"],
    &["resolve", "--status", "201"],
];

/// For each of `CHANGES`: makes a record with `make`, starts the command, runs `meanwhile` while it
/// waits at its prompt, and confirms. The command must print `says`, and leave the record as
/// `meanwhile` left it. `meanwhile` gets the record's number and its key.
fn changed_meanwhile(
    make: impl Fn(&RedisServer, u64) -> String,
    says: &str,
    meanwhile: impl Fn(&RedisServer, u64, &str),
) {
    for redis in RedisServer::in_each_format() {
        let config = Config::payments(json!({}));
        let (url, file) = (redis.url(), config.file());

        for (number, change) in CHANGES.into_iter().enumerate() {
            let key = make(&redis, number as u64);
            let place = ["--redis", &url, "--config", &file, "--redis-key", &key];
            let asking = Cli::new(&[change, &place[..]].concat()).ask();

            meanwhile(&redis, number as u64, &key);
            let (content, expiry) = (redis.record(&key), redis.command(&["PEXPIRETIME", &key]));

            asking.answer("yes").expect(exit::CHANGED, says);
            assert_eq!(
                (redis.record(&key), redis.command(&["PEXPIRETIME", &key])),
                (content, expiry),
                "{change:?}"
            );
        }
    }
}

#[test]
fn nothing_changes_if_a_retry_took_the_record_over() {
    changed_meanwhile(
        RedisServer::abandoned,
        "no longer the one",
        |redis, number, _| {
            let took = redis.claim(&claim_for(&claim_ref(number, 2), LEASE));
            assert_eq!(took, Ok(ClaimReply::Claimed { attempt: 2 }));
        },
    );
}

#[test]
fn nothing_changes_if_the_lease_was_renewed() {
    changed_meanwhile(
        RedisServer::abandoned,
        "lease was renewed",
        |redis, number, _| {
            let renewal = Write::Renew {
                lock_ttl: LEASE,
                record_ttl: LIFE,
            };
            assert_eq!(
                redis.write(&claim_ref(number, 1), renewal),
                Ok(WriteReply::Applied)
            );
        },
    );
}

#[test]
fn nothing_changes_if_the_owner_finished_the_request() {
    for end in [completion(b"late"), failure()] {
        changed_meanwhile(
            RedisServer::abandoned,
            "no longer the one",
            |redis, number, _| {
                assert_eq!(
                    redis.write(&claim_ref(number, 1), end.clone()),
                    Ok(WriteReply::Applied)
                );
            },
        );
    }
}

#[test]
fn nothing_changes_if_the_key_was_released_and_claimed_again() {
    // The second execution is still running, has failed too, or is completed.
    for end in [None, Some(failure()), Some(completion(b"theirs"))] {
        changed_meanwhile(
            RedisServer::failed,
            "no longer the one",
            |redis, number, key| {
                redis.command(&["DEL", key]);
                let again = redis.claim(&claim_for(&claim_ref(number, 2), LEASE));
                assert_eq!(again, Ok(ClaimReply::Claimed { attempt: 1 }));
                if let Some(end) = end.clone() {
                    assert_eq!(
                        redis.write(&claim_ref(number, 2), end),
                        Ok(WriteReply::Applied)
                    );
                }
            },
        );
    }
}

#[test]
fn nothing_changes_if_the_record_was_deleted() {
    changed_meanwhile(RedisServer::failed, "is gone", |redis, _, key| {
        redis.command(&["DEL", key]);
    });
}

#[test]
fn nothing_changes_if_a_newer_version_rewrote_the_record() {
    changed_meanwhile(RedisServer::failed, "unreadable", |redis, _, key| {
        match redis.format {
            RecordFormat::Hash => redis.command(&["HSET", key, "v", "2"]),
            RecordFormat::Compact => redis.command(&["SETRANGE", key, "0", "newer"]),
        };
    });
}

/// A script has no prompt. With `--owner`, it changes only the record that it has inspected.
#[test]
fn with_the_owner_flag_only_that_owners_record_is_changed() {
    for redis in RedisServer::in_each_format() {
        let key = redis.failed(1);
        let (before, url) = (redis.record(&key), redis.url());

        for verb in [&["forget"][..], &["resolve", "--release"]] {
            let place = ["--yes", "--redis", &url, "--redis-key", &key, "--owner"];
            run(&[verb, &place[..], &["02"]].concat()).expect(exit::CHANGED, "another owner");
            assert_eq!(redis.record(&key), before);
        }

        let owner = "01".repeat(16);
        run(&[
            "forget",
            "--yes",
            "--redis",
            &url,
            "--redis-key",
            &key,
            "--owner",
            &owner,
        ])
        .expect(0, "Removed");
        assert_eq!(redis.record(&key), "");
    }
}

/// Unlike in the tests above, nothing writes during the prompt, so the change is applied.
#[test]
fn the_change_is_applied_if_the_record_stayed_the_same() {
    for redis in RedisServer::in_each_format() {
        let config = Config::payments(json!({}));
        let (url, file) = (redis.url(), config.file());
        for (number, change) in CHANGES.into_iter().enumerate() {
            let key = redis.failed(number as u64);
            let place = ["--redis", &url, "--config", &file, "--redis-key", &key];

            Cli::new(&[change, &place[..]].concat())
                .ask()
                .answer("yes")
                .expect(0, "");

            // `--status` stores the operator's response, and the other changes free the key.
            let claimed = redis.claim(&claim_for(
                &claim_ref(number as u64, 2),
                Duration::from_secs(1),
            ));
            let is_as_asked = if change.contains(&"--status") {
                matches!(claimed, Ok(ClaimReply::Completed { .. }))
            } else {
                matches!(claimed, Ok(ClaimReply::Claimed { .. }))
            };
            assert!(is_as_asked, "{change:?}: {claimed:?}");
        }
    }
}
