//! Sealed (encrypted) responses stay hidden unless the keys are in the command's environment.
//!
//! The configuration `protected()` seals with the key 2026-12, which is in the variable `KEY_a`,
//! and has its key for hashes in `KEY_b`.

use idempotency::clock::Timestamp;
use idempotency::config::{self, RecordFormat};
use idempotency::record::encryption::Encryption;
use idempotency::store::Write;
use serde_json::json;
use testkit::RedisServer;
use testkit::cli::seal::{key, protected};
use testkit::cli::{Cli, Config, Ended, run};
use testkit::exit;
use testkit::record::{LIFE, claim_ref, response};

const CARD: &str = "card 4111";

/// Runs the command with only these of the two variables.
fn with_keys(arguments: &[&str], keys: &[&str]) -> Ended {
    Cli::new(arguments)
        .env_remove("KEY_a")
        .env_remove("KEY_b")
        .envs(keys.iter().map(|name| (name, key(name).unwrap())))
        .run()
}

/// Completes a record with a sealed 200 whose body is `CARD`, as the filter would. Returns its key.
fn complete_with_sealed_card(redis: &RedisServer, config: &Config) -> String {
    let loaded = config::load(&std::fs::read(config.file()).unwrap()).unwrap();
    let protection = Encryption::load(&loaded.protect.unwrap(), key).unwrap();
    let claim_ref = claim_ref(1, 1);
    let name = redis.in_flight(1);
    let sealed = protection.seal(&claim_ref, response(CARD.as_bytes()), Timestamp::default());
    redis
        .write(
            &claim_ref,
            Write::Complete {
                response: sealed.into(),
                record_ttl: LIFE,
            },
        )
        .unwrap();
    name
}

#[test]
fn a_sealed_response_is_shown_only_with_its_key() {
    for redis in RedisServer::in_each_format() {
        let config = protected();
        let name = complete_with_sealed_card(&redis, &config);

        // Without `--reveal`, only the status and the key's name are shown.
        let (url, file) = (redis.url(), config.file());
        let inspect = [
            "inspect",
            "--redis",
            &url,
            "--redis-key",
            &name,
            "--show-body",
        ];
        let as_text = run(&inspect).expect(0, "200, encrypted with the key 2026-12");
        assert!(!as_text.out.contains(CARD));
        let as_json = run(&[&inspect[..], &["--json"]].concat()).json();
        assert_eq!(
            as_json["response"],
            json!({"format": 1, "status": 200, "sealed_with": "2026-12"})
        );

        // `--reveal` needs the configuration and the key.
        let reveal = [&inspect[..], &["--reveal", "--config", &file]].concat();
        with_keys(&reveal, &["KEY_a", "KEY_b"]).expect(0, CARD);
        with_keys(&reveal, &["KEY_b"])
            .expect(exit::USAGE, "the environment variable KEY_a has no key");
        run(&[&inspect[..], &["--reveal"]].concat()).expect(exit::USAGE, "--config");
    }
}

#[test]
fn a_response_given_by_an_operator_is_sealed_as_the_filters_own() {
    for redis in RedisServer::in_each_format() {
        let config = protected();
        let (name, long) = (redis.failed(1), CARD.repeat(300));
        let (url, file, body) = (
            redis.url(),
            config.file(),
            config.put("body", long.as_bytes()),
        );
        let record = ["--redis", &url, "--redis-key", &name, "--config", &file];
        let resolve = [
            &["resolve", "--yes", "--status", "201", "--body", &body],
            &record[..],
        ]
        .concat();

        with_keys(&resolve, &[]).expect(exit::USAGE, "KEY_a");
        with_keys(&resolve, &["KEY_a", "KEY_b"]).expect(0, "Resolved");

        // The stored response hides the card. Only a compact record is compressed before it is
        // sealed.
        assert!(!redis.record(&name).contains(CARD));
        let is_compressed = redis.fields(&name)["response"].len() < long.len();
        assert_eq!(is_compressed, redis.format == RecordFormat::Compact);

        // The body has 300 times the 9 bytes of `CARD`.
        run(&[&["inspect"], &record[..]].concat()).expect(0, "201, encrypted with the key 2026-12");
        let reveal = [&["inspect", "--reveal", "--show-body"], &record[..]].concat();
        with_keys(&reveal, &["KEY_a", "KEY_b"])
            .expect(0, &long)
            .expect(0, "201, a body of 2700 bytes");
    }
}
