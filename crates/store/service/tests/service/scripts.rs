//! The store service passes only the filter's own Lua scripts to Redis, and only for keys that
//! begin with `idem:`.
//!
//! `src/scripts.txt` lists the digests that it knows. `released/` has the scripts as the last
//! release sends them, which run during a rolling upgrade: never edit one.

use std::path::Path;

use idempotency::clock::Timestamp;
use idempotency::store::redis::script::{COMPACT_SCRIPTS, Scripts};
use idempotency::store::redis::service::PATH;
use idempotency::store::redis::{Command, Context, PendingCommand, SCRIPTS, ring};
use testkit::{PATIENCE, Redis, ServiceStream};

use crate::instance::{Instance, assert_claimed, claim, patient};

/// Each script of this version and of the last release, as its label and its source. A label is
/// "next" or "released", and the name.
fn scripts() -> Vec<(String, String)> {
    let Scripts {
        claim,
        renew,
        complete,
        fail,
        release,
        upload,
        download,
        mark,
        look_up,
    } = SCRIPTS;

    // The script that asks for Redis's eviction policy is taken from the command that carries it.
    let mut context = Context::new(String::new(), SCRIPTS, PATIENCE);
    let mut check = PendingCommand::new(Command::Eviction(0), Timestamp::default(), &context);
    let eviction =
        String::from_utf8(check.argv(&mut context, Timestamp::default())[1].to_vec()).unwrap();

    let names = [
        "claim", "renew", "complete", "fail", "release", "upload", "download", "mark", "look-up",
        "eviction",
    ];
    let sources = [
        claim, renew, complete, fail, release, upload, download, mark, look_up,
    ]
    .map(|script| script.source.to_owned());
    let mut scripts: Vec<_> = names
        .map(|name| format!("next {name}"))
        .into_iter()
        .zip(sources.into_iter().chain([eviction]))
        .collect();

    let compact = [
        ("claim", COMPACT_SCRIPTS.claim),
        ("renew", COMPACT_SCRIPTS.renew),
        ("complete", COMPACT_SCRIPTS.complete),
        ("fail", COMPACT_SCRIPTS.fail),
        ("release", COMPACT_SCRIPTS.release),
        ("upload", COMPACT_SCRIPTS.upload),
    ];
    scripts.extend(
        compact.map(|(name, script)| (format!("next compact-{name}"), script.source.to_owned())),
    );
    scripts.push(("next note".to_owned(), ring::SCRIPT.to_owned()));

    scripts.extend(released_scripts());
    scripts
}

/// The label and the source of each script of the last release.
fn released_scripts() -> Vec<(String, String)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/service/released");
    let mut scripts = Vec::new();
    for file in folder.read_dir().unwrap() {
        let path = file.unwrap().path();
        let name = format!("released {}", path.file_stem().unwrap().display());
        scripts.push((name, std::fs::read_to_string(path).unwrap()));
    }
    scripts
}

#[tokio::test]
async fn the_scripts_of_this_version_and_of_the_last_release_run_by_text_and_by_digest() {
    let redis = Redis::start().await;
    let instance = Instance::start(redis.addr(), patient()).await;
    // A stream without the filter's headers gets no greeting.
    let mut stream = ServiceStream::open(instance.addr, PATH, &[]).await.unwrap();
    // This key holds a string and no record, so a script that reads it answers "unreadable".
    redis.command("SET idem:text text").await;

    let scripts = scripts();
    // The bound only shows that the released scripts were found.
    assert!(scripts.len() >= 20);
    for (name, source) in scripts {
        let digest = redis.ask(&["SCRIPT", "LOAD", &source]).await;
        let listed = include_str!("../../src/scripts.txt").contains(&digest);
        assert!(
            listed,
            "add this line to src/scripts.txt, and keep the others:\n{name} {digest}"
        );

        // A script needs a nonce and a deadline before it reads the key, so each gets the arguments
        // of a claim.
        let digits = "0".repeat(64);
        let arguments = [
            "7",
            "99999999999999",
            &digits,
            &digits,
            "1",
            "1",
            "1",
            "retain",
            "",
            "",
            "",
        ];

        for call in [["EVALSHA", &digest], ["EVAL", &source]] {
            let reply = stream
                .ask(&[&call[..], &["1", "idem:text"], &arguments].concat())
                .await;
            // Only two scripts don't read a record.
            let expected = if name.ends_with("eviction") {
                "noeviction"
            } else if name.ends_with("note") {
                "not_noted"
            } else {
                "unreadable"
            };
            assert!(reply.contains(expected), "{name}: {reply}");
        }
    }
}

/// The service checks the prefix of `KEYS[1]` only. So each key that a script uses must be that
/// one, or begin with it.
#[test]
fn no_script_takes_a_key_from_its_arguments() {
    for (name, source) in scripts() {
        assert_calls_name_only_key_or_copy(&name, &source);
        assert_key_and_copy_come_from_the_checked_key(&name, &source);
    }
}

/// Each call of Redis needs no key, or uses the variable `key` or `copy`. The two calls that are
/// removed first are Lua's own `pcall`.
fn assert_calls_name_only_key_or_copy(name: &str, source: &str) {
    for call in source
        .replace("pcall(redis.set_repl, redis.REPL_NONE)", "")
        .replace("pcall(store,", "")
        .split("call(")
        .skip(1)
    {
        let mut arguments = call.split([',', ')']).map(str::trim);
        let (command, key) = (arguments.next().unwrap(), arguments.next().unwrap());
        assert!(
            ["'TIME'", "'INFO'"].contains(&command) || ["key", "copy"].contains(&key),
            "{name}: {command} {key}"
        );
    }
}

fn assert_key_and_copy_come_from_the_checked_key(name: &str, source: &str) {
    for line in source
        .lines()
        .filter(|line| line.contains(" key =") || line.contains(" copy ="))
    {
        assert!(
            [
                "local key = KEYS[1]",
                "local copy = key .. ':{' .. key .. '}'"
            ]
            .contains(&line),
            "{name}: {line}"
        );
    }
}

#[tokio::test]
async fn other_commands_are_refused_in_order_and_never_reach_redis() {
    let redis = Redis::start().await;
    let instance = Instance::start(redis.addr(), patient()).await;
    let mut stream = ServiceStream::greeted(instance.addr).await;

    // Redis itself knows this foreign script, and would run it by its digest.
    let own = "return redis.call('SET', KEYS[1], 1)";
    let cached = redis.ask(&["SCRIPT", "LOAD", own]).await;
    let source = SCRIPTS.release.source;
    let appended = format!("{source} ");
    #[rustfmt::skip]
    let refused: [(&[&str], &str); 9] = [
        // No call of a script with exactly one key.
        (&["SET", "idem:k", "v"], "-UNKNOWNSCRIPT - the store service runs only EVAL"),
        (&[], "-UNKNOWNSCRIPT"),
        (&["EVAL", source, "0", "idem:k"], "-UNKNOWNSCRIPT"),
        (&["EVAL", source, "2", "idem:k", "other"], "-UNKNOWNSCRIPT"),
        // Scripts that the service doesn't know.
        (&["EVAL", own, "1", "idem:k"], "update the store service first"),
        (&["EVAL", &appended, "1", "idem:k"], "update the store service first"),
        (&["EVALSHA", &cached, "1", "idem:k"], "update the store service first"),
        // Keys without the prefix.
        (&["EVAL", source, "1", "other:idem:k"], "-WRONGPREFIX"),
        (&["EVALSHA", SCRIPTS.release.sha1, "1", "idem"], "-WRONGPREFIX"),
    ];

    // A valid claim goes before each refused command, to show that the replies keep their order.
    for (number, (words, _)) in refused.iter().enumerate() {
        stream.send(&claim(number));
        stream.send(words);
    }

    for (number, (_, error)) in refused.iter().enumerate() {
        assert_claimed(&stream.reply().await.unwrap(), number);
        let reply = stream.reply().await.unwrap();
        assert!(reply.contains(error), "{number}: {reply}");
    }

    // Redis has only the keys of those claims.
    assert_eq!(redis.ask(&["DBSIZE"]).await, refused.len().to_string());
    for (reason, count) in [
        ("unknown_command", 4),
        ("unknown_script", 3),
        ("wrong_prefix", 2),
    ] {
        assert_eq!(instance.refusals(reason).await, count, "{reason}");
    }
}
