//! A database carries out the operation that a script's digest names.
//!
//! Filters send the store service calls of Redis scripts, even if a database is behind it. Each
//! line of `src/scripts.txt` has a release, a script's name and its SHA-1 digest.

use idempotency::request::key::MarkName;
use idempotency_sql_store::{Location, Purpose};
use idempotency_store_service::Store;
use testkit::ServiceStream;

use crate::instance::{Instance, patient};

#[tokio::test]
async fn each_digest_has_a_decoder() {
    let folder = tempfile::tempdir().unwrap();
    let opened = Location::parse("records.db", folder.path())
        .unwrap()
        .serve(Purpose::Run, None)
        .unwrap();
    let instance = Instance::on(Store::Database(opened.engine), patient()).await;
    let mut stream = ServiceStream::greeted(instance.addr).await;

    let owner = "ab".repeat(16);
    let fingerprint = "cd".repeat(32);
    let nonce = "7";
    let never = u64::MAX.to_string();
    let lines = include_str!("../../src/scripts.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    for (number, line) in lines.enumerate() {
        let [_, name, digest] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };

        let (arguments, word_of_reply) = arguments_and_reply(name, line);
        let arguments = arguments
            .replace("OWNER", &owner)
            .replace("PRINT", &fingerprint);
        // Each script gets a new key. Its arguments begin with a nonce and a deadline.
        let key = match name {
            "mark" => MarkName::from_bytes([7; 16]).key("idem:"),
            _ => format!("idem:{number:064}"),
        };
        let mut words = vec!["EVALSHA", digest, "1", &key, nonce, &never];
        words.extend(arguments.split_whitespace());

        let reply = stream.ask(&words).await;
        assert!(reply.contains(word_of_reply), "{line}: {reply}");

        // The same call without its last word is refused.
        let reply = stream.ask(&words[..words.len() - 1]).await;
        assert!(
            reply.contains("doesn't have the arguments"),
            "{line}: {reply}"
        );
    }
}

/// A script's arguments as `docs/dev/store-protocol.md` has them, and a word of its reply for a new
/// key. `OWNER` and `PRINT` stand for an owner and a fingerprint.
fn arguments_and_reply(name: &str, line: &str) -> (&'static str, &'static str) {
    match name.trim_start_matches("compact-") {
        "claim" => (
            "OWNER PRINT 1 60000 60000 retain rule trace request 512 3000 0",
            "claimed",
        ),
        "renew" => ("OWNER PRINT 1 1 60000 60000", "applied"),
        "complete" => ("OWNER PRINT 1 1 60000 response", "applied"),
        "fail" => ("OWNER PRINT 1 1 60000 status 502", "applied"),
        "release" => ("OWNER", "applied"),
        "upload" => (
            "OWNER PRINT 1 1 60000 100000 outcome 5000 tombstone",
            "received",
        ),
        "download" => ("OWNER 100000 0 512", "changed"),
        "mark" => (
            "take 60000 a-record-key-of-thirty-two-bytesowner",
            "applied",
        ),
        "look-up" => ("", "gone"),
        "eviction" => ("", "noeviction"),
        "note" => ("60000 PRINT", "noeviction"),
        _ => panic!(
            "{line}: give it a decoder in crates/store/sql/src/wire.rs, and its arguments here"
        ),
    }
}
