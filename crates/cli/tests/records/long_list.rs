//! `list` with more records than it sorts in memory.

use std::fs::File;
use std::process::Stdio;

use testkit::cli::{Cli, command};
use testkit::scratch::Scratch;
use testkit::{RedisServer, exit};

/// With a rule's name of this length, so few records take more than the 32 MiB of memory.
const RULE_LEN: usize = 30_000;
const RECORDS: usize = 1_200;

/// Stores failed records. The one with the highest number is the oldest.
fn redis_with_large_records() -> RedisServer {
    let redis = RedisServer::start();
    let template = redis.failed(0);
    let fill = "for n = 1, tonumber(ARGV[1]) do
        local key = string.format('idem:%064x', n)
        redis.call('HSET', key, unpack(redis.call('HGETALL', KEYS[1])))
        redis.call('HSET', key, 'created', 1000000 - n, 'rule', string.rep('r', ARGV[2]))
    end
    redis.call('DEL', KEYS[1])";
    let (records, rule_len) = (RECORDS.to_string(), RULE_LEN.to_string());
    redis.command(&["EVAL", fill, "1", &template, &records, &rule_len]);
    redis
}

#[test]
fn a_long_list_is_sorted_in_temporary_files_or_refused_as_a_whole() {
    let redis = redis_with_large_records();
    let url = redis.url();
    let scratch = Scratch::new();
    let list = |folder: &str, more: &[&str]| {
        Cli::new(&[&["list", "--redis", &url], more].concat())
            .env("TMPDIR", scratch.path().join(folder))
            .run()
    };
    let oldest_first: Vec<String> = (1..=RECORDS)
        .rev()
        .map(|number| format!("idem:{number:064x}"))
        .collect();

    let table = list(".", &[]).expect(0, "1200 of 1200 records");
    let rows = table.out.lines().skip(1);
    let keys: Vec<&str> = rows.filter_map(|row| row.split(' ').next()).collect();
    assert_eq!(keys, oldest_first);
    assert_eq!(scratch.path().read_dir().unwrap().count(), 0);

    // Without a folder for the files, no part of the list is printed.
    let refused = list("missing", &[]).expect(exit::USAGE, "Set TMPDIR");
    assert_eq!(refused.out, "");
    let refused = list("missing", &["--json"]).expect(exit::USAGE, "Set TMPDIR");
    assert_eq!(refused.json().as_object().unwrap().len(), 1);

    // A short list needs no file.
    let limited = list("missing", &["--limit", "2", "--object"]).json();
    assert_eq!(limited["records"][1]["redis_key"], oldest_first[1]);
    assert_eq!(limited["limit_reached"], true);
}

#[test]
fn a_list_that_cannot_be_written_is_an_error() {
    let redis = RedisServer::start();
    redis.failed(1);

    for format in [&[][..], &["--json"], &["--object"]] {
        let status = command(&[&["list", "--redis", &redis.url()], format].concat())
            .stdout(File::options().write(true).open("/dev/full").unwrap())
            .stderr(Stdio::null())
            .status()
            .unwrap();
        assert_eq!(status.code(), Some(exit::USAGE), "{format:?}");
    }
}
