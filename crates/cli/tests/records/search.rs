//! Labels in the output, and `--find`. The cases of [`check_all`] run on every store.
//!
//! Only unresolved records have labels. A clue is an argument of `--find`. A search must report its
//! blind spots: the groups of records that it could not look into.

use std::rc::Rc;

use idempotency::config;
use idempotency::record::encryption::{Encryption, LabelPart};
use idempotency::record::row::Request;
use idempotency::record::{Provenance, Reason};
use idempotency::request::key::{StoreKey, parse_hex};
use idempotency::store::redis::Operation;
use idempotency::store::redis::resp::encode_command;
use idempotency::store::redis::script::{Call, Scripts};
use idempotency::store::{ClaimRef, Write};
use serde_json::{Value, json};
use testkit::RedisServer;
use testkit::cli::database::{self, Database};
use testkit::cli::{Cli, Config, Ended, seal};
use testkit::exit;
use testkit::record::{self, LEASE, LIFE, PREFIX, claim_ref, name};

/// Characters that control a terminal, reverse the direction of text, or are invisible.
const HIDDEN: [char; 8] = [
    '\x1b',
    '\r',
    '\x7f',
    '\u{9b}',
    '\u{202e}',
    '\u{2066}',
    '\u{2028}',
    '\u{e0041}',
];

pub enum Store<'a> {
    Redis(&'a RedisServer),
    Database(&'a Database),
}

/// The state in which [`Store::put`] leaves a record.
enum End<'a> {
    Running,
    /// With the status 502, and this error as it is stored.
    Failed(&'a str),
    Completed,
}

impl Store<'_> {
    /// Makes a record with the store's own operations. `labels` is the stored text.
    fn put(&self, key: StoreKey, request: &str, labels: &str, end: End<'_>) -> String {
        let claim_ref = ClaimRef {
            key,
            ..claim_ref(0, 1)
        };
        let (name, reason) = (name(&claim_ref), Reason::Status(502));
        let provenance = Provenance {
            rule: "payments".into(),
            trace: String::new(),
            request: request.into(),
            labels: labels.into(),
        };

        match self {
            Self::Redis(redis) => {
                let (mut claim, mut command) = (record::claim(&claim_ref), Vec::new());
                if let Operation::Claim(claim) = &mut claim {
                    claim.provenance = Rc::new(provenance);
                }
                let mut argv = claim.argv(
                    PREFIX,
                    &Scripts::writing(redis.format),
                    Call::Text,
                    0,
                    u64::MAX,
                );
                // The labels are the last of the script's optional arguments. The others are filled
                // with values that don't matter here.
                let optional = [
                    "4096",
                    "0",
                    "0",
                    "-",
                    if labels.is_empty() { "-" } else { labels },
                ];
                argv.extend(optional.map(|word| word.as_bytes().into()));
                encode_command(&mut command, &argv);
                redis.call(&command);

                let write = match end {
                    End::Running => return name,
                    End::Failed(error) => Write::Fail {
                        reason,
                        failed_ttl: LIFE,
                        error: (!error.is_empty()).then(|| error.into()),
                    },
                    End::Completed => record::completion(b"paid"),
                };
                redis.write(&claim_ref, write).unwrap();
            }
            Self::Database(database) => {
                let mut claim = database::claim(1, LEASE);
                if let Request::Claim(claim) = &mut claim {
                    claim.provenance = provenance;
                }
                database.execute(&name, claim);

                let write = match end {
                    End::Running => return name,
                    End::Failed(error) => Request::Fail {
                        writer: database::writer(),
                        life: LIFE,
                        reason,
                        error: error.into(),
                    },
                    End::Completed => database::complete(b"paid"),
                };
                database.execute(&name, write);
            }
        }
        name
    }

    fn failed(&self, number: u64, request: &str, labels: &Value) -> String {
        self.put(
            claim_ref(number, 1).key,
            request,
            &labels.to_string(),
            End::Failed(""),
        )
    }

    fn run(&self, arguments: &[&str]) -> Ended {
        self.run_with_keys(arguments, &[])
    }

    fn run_with_keys(&self, arguments: &[&str], keys: &[&str]) -> Ended {
        let (option, address) = match self {
            Self::Redis(redis) => ("--redis", redis.url()),
            Self::Database(database) => ("--store", database.address.clone()),
        };
        Cli::new(&[arguments, &[option, &address]].concat())
            .with(|command| {
                command.env_remove("KEY_a").env_remove("KEY_b");
                command.envs(keys.iter().map(|name| (name, seal::key(name).unwrap())));
            })
            .run()
    }

    /// The output of `list --object` for these clues.
    fn search(&self, clues: &[&str], more: &[&str]) -> Value {
        let clues: Vec<&str> = clues.iter().flat_map(|clue| ["--find", clue]).collect();
        self.run(&[&["list", "--object"], &clues[..], more].concat())
            .expect(0, "")
            .json()
    }

    /// The store key that the command computes from `--key` and `--scope`.
    fn key_of(&self, config: &Config, request: &[&str]) -> StoreKey {
        let absent = self
            .run(&[&["inspect", "--json", "--config", &config.file()], request].concat())
            .json();
        StoreKey::from_bytes(
            parse_hex(&absent["redis_key"].as_str().unwrap().as_bytes()[PREFIX.len()..]).unwrap(),
        )
    }
}

/// The sorted keys of the records in the output of `list --object`.
fn names(listing: &Value) -> Vec<&str> {
    let records = listing["records"].as_array().unwrap();
    let mut names: Vec<_> = records
        .iter()
        .map(|record| record["redis_key"].as_str().unwrap())
        .collect();
    names.sort_unstable();
    names
}

/// Each blind spot as its `why`, `name` and `records`.
fn blind_spots(json: &Value) -> Value {
    let spots = json["not_searched"].as_array().unwrap();
    spots
        .iter()
        .map(|spot| json!([spot["why"], spot["name"], spot["records"]]))
        .collect()
}

/// The store must be empty. Each case sees the records of the earlier ones.
pub fn check_all(store: &Store<'_>) {
    labels_are_shown_and_found(store);
    a_key_with_its_caller_needs_no_labels(store);
    sealed_labels_need_their_key(store);
    labels_stay_text(store);
}

fn labels_are_shown_and_found(store: &Store<'_>) {
    // Four records: failed, running, failed without an order or a request ID, and completed.
    let labels = json!({ "method": "POST", "path": "/pay", "key": "k-1", "caller": "alice", "order": "ORD-1" });
    let first = store.put(
        claim_ref(1, 1).key,
        "req-1",
        &labels.to_string(),
        End::Failed("\"no funds\""),
    );
    let labels = json!({ "key": "k=2", "caller": ["acme", "alice"], "order": "-2" }).to_string();
    let second = store.put(claim_ref(2, 1).key, "req-2", &labels, End::Running);
    let no_order = store.failed(3, "", &json!({ "key": "YQ==", "caller": "bob" }));
    let paid = store.put(
        claim_ref(4, 1).key,
        "req-paid",
        r#"{"order":"ORD-4"}"#,
        End::Completed,
    );

    assert_each_command_shows_the_labels(store, &first);
    assert_clues_find_their_records(store, &first, &second, &no_order, &paid);
    assert_inspect_lists_several_matches(store, &first, &second);
    assert_blind_spots_are_reported(store);
    assert_an_order_in_place_of_a_name_suggests_find(store);
}

/// `first` is the failed record with the order ORD-1.
fn assert_each_command_shows_the_labels(store: &Store<'_>, first: &str) {
    let shown = store
        .run(&["inspect", "--find", "ORD-1"])
        .expect(0, first)
        .expect(0, "failed (status 502)");
    assert!(
        shown.out.contains("req-1\n") && shown.out.contains(" order=ORD-1\n"),
        "{shown:#?}"
    );

    let row = r#"method=POST path=/pay key=k-1 caller=alice order=ORD-1 error="no funds" request_id=req-1"#;
    store
        .run(&["list"])
        .expect(0, &format!("failed (status 502)  {row}\n"));

    for change in [&["forget"][..], &["resolve", "--release"]] {
        store
            .run(&[change, &[first, "--dry-run"]].concat())
            .expect(0, "order=ORD-1")
            .expect(0, "502");
    }

    let json = store.run(&["inspect", "--json", "--find", "ORD-1"]).json();
    assert_eq!(
        (&json["reason"], &json["status"]),
        (&json!("status"), &json!(502))
    );
    assert_eq!(
        (&json["labels"]["error"], &json["labels_sealed_with"]),
        (&json!("no funds"), &Value::Null)
    );
}

fn assert_clues_find_their_records(
    store: &Store<'_>,
    first: &str,
    second: &str,
    no_order: &str,
    paid: &str,
) {
    // The clues, and the records that they find. All clues must fit, each as a whole value in the
    // same case.
    let cases: [(&[&str], &[&str]); 17] = [
        (&["key=k-1 caller=alice"], &[first]),
        (&["alice ORD-1"], &[first]),
        (&["bob ORD-1"], &[]),
        (&["order=ORD-1"], &[first]),
        (&["-2"], &[second]),
        (&["\"k-1\""], &[first]),
        (&["k=2"], &[second]),
        (&["YQ=="], &[no_order]),
        (&["alice"], &[first, second]),
        (&["caller=alice", "acme"], &[second]),
        (&["req-2"], &[second]),
        (&["request_id=req-1"], &[first]),
        (&["req-paid"], &[paid]),
        (&["ORD"], &[]),
        (&["ord-1"], &[]),
        (&["key=ORD-1"], &[]),
        (&["ORD-1", "bob"], &[]),
    ];
    for (clues, expected) in cases {
        assert_eq!(names(&store.search(clues, &[])), expected, "{clues:?}");
    }

    assert_eq!(
        names(&store.search(&["alice"], &["--state", "failed"])),
        [first]
    );
}

/// Both records have the caller alice.
fn assert_inspect_lists_several_matches(store: &Store<'_>, first: &str, second: &str) {
    store
        .run(&["inspect", "--find", "alice"])
        .expect(exit::USAGE, "2 records fit")
        .expect(exit::USAGE, "order=-2");
    assert_eq!(
        names(&store.run(&["inspect", "--json", "--find", "alice"]).json()),
        [first, second]
    );
}

fn assert_blind_spots_are_reported(store: &Store<'_>) {
    // The order ORD-4 is gone with its completed record. The search names what it could not see:
    // the one record without an order and a request ID, and all completed ones.
    let completed = json!(["completed", null, null]);
    let (order, id) = (
        json!(["unlabelled", "order", 1]),
        json!(["unlabelled", "request_id", 1]),
    );
    assert_eq!(
        blind_spots(&store.search(&["ORD-4"], &[])),
        json!([order, id, completed])
    );
    // With this caller, bob's record is ruled out, and so is no blind spot.
    assert_eq!(
        blind_spots(&store.search(&["order=ORD-4", "caller=alice"], &[])),
        json!([completed])
    );

    let line = store
        .run(&["list", "--json", "--find", "order=ORD-1"])
        .json();
    assert_eq!(blind_spots(&line), json!([order, completed]));

    // Both commands report the blind spots when they find nothing.
    for command in ["list", "inspect"] {
        store
            .run(&[command, "--find", "order=ORD-4"])
            .expect(
                exit::FINDINGS,
                "not searched: the order of 1 unresolved record, where none is stored",
            )
            .expect(exit::FINDINGS, "not searched: completed records")
            .expect(exit::FINDINGS, "it may be among the others");
        let json = store
            .run(&[command, "--json", "--find", "order=ORD-4"])
            .expect(exit::FINDINGS, "error")
            .json();
        assert_eq!(blind_spots(&json), json!([order, completed]));

        // An empty clue, and a clue together with a record's name, are refused.
        store
            .run(&[command, "--find", " "])
            .expect(exit::USAGE, "expected a value");
        store
            .run(&[command, "--find", "ORD-1", "eb19260d"])
            .expect(exit::USAGE, "cannot be used with");
    }
}

fn assert_an_order_in_place_of_a_name_suggests_find(store: &Store<'_>) {
    store.run(&["list", "ORD-1"]).expect(exit::USAGE, "--find");
    store
        .run(&["inspect", "ORD-1"])
        .expect(exit::FINDINGS, "--find");
    store
        .run(&["inspect", "12345678"])
        .expect(exit::FINDINGS, "--find");
}

/// With the configuration, the command computes the store key from the key and the caller.
fn a_key_with_its_caller_needs_no_labels(store: &Store<'_>) {
    let rule = |name: &str, scope: Value| json!({ "name": name, "match": { "methods": ["POST"], "path": { "prefix": format!("/{name}") } }, "scope": scope });
    let config = Config::from_rules(json!([
        rule(
            "payments",
            json!([{ "header": "x-account-id" }, { "constant": "eu" }])
        ),
        rule(
            "users",
            json!([{ "jwt_claim": "sub", "metadata_key": "payload" }])
        ),
        rule("hooks", json!("shared")),
    ]));

    // Stores a record without labels for the key "k-9", under the rule and the scope in `request`.
    let put = |request: &[&str], end| {
        store.put(
            store.key_of(&config, &[&["--key", "k-9", "--rule"], request].concat()),
            "",
            "",
            end,
        )
    };

    let carol = put(
        &["payments", "--scope", "x-account-id=carol"],
        End::Completed,
    );
    let user = put(&["users", "--scope", "sub:number=42"], End::Failed(""));
    let hook = put(&["hooks"], End::Failed(""));
    let with_config = ["--config", &config.file()];

    let direct = store.search(&["key=k-9", "caller=carol"], &with_config);
    assert_eq!(
        (names(&direct), &direct["records"][0]["response"]),
        (vec![&*carol], &Value::Null)
    );
    assert_eq!(blind_spots(&direct), json!([["other_rules", null, null]]));
    assert_eq!(
        names(&store.search(&["carol", "k-9"], &with_config)),
        [&carol]
    );
    assert_eq!(
        names(&store.search(&["key=\"k-9\"", "caller=42"], &with_config)),
        [&user]
    );
    assert_eq!(names(&store.search(&["k-9"], &with_config)), [&hook]);
    assert!(names(&store.search(&["key=k-9", "caller=dave"], &with_config)).is_empty());
    assert!(
        names(&store.search(&["key=k-9", "caller=carol", "order=ORD-1"], &with_config)).is_empty()
    );

    // Without the configuration, it can't compute the store key, and says so.
    store
        .run(&["list", "--find", "key=k-9", "--find", "caller=carol"])
        .expect(exit::FINDINGS, "With --config");
    #[rustfmt::skip]
    let inspect = [
        &["inspect", "--show-body", "--find", "key=k-9", "--find", "caller=carol"],
        &with_config[..],
    ];
    store.run(&inspect.concat()).expect(0, "\npaid\n");
}

fn sealed_labels_need_their_key(store: &Store<'_>) {
    let config = seal::protected();
    let (file, ClaimRef { key, owner, .. }) = (config.file(), claim_ref(5, 1));
    let loaded = config::load(&std::fs::read(&file).unwrap()).unwrap();
    let protection = Encryption::load(&loaded.protect.unwrap(), seal::key).unwrap();
    let sealed = |part, json: Value| protection.seal_label(&key, &owner, part, json.to_string());
    let (labels, error) = (
        sealed(LabelPart::Request, json!({ "order": "ORD-5" })),
        sealed(LabelPart::Error, json!("declined")),
    );
    let name = store.put(key, "req-5", &labels, End::Failed(&error));

    // Each command shows the labels with the right key, and names the key without it.
    let commands: [&[&str]; 6] = [
        &["list"],
        &["list", "--key-prefix", "idem:"],
        &["inspect", &name],
        &["inspect", "--find", "req-5"],
        &["forget", &name, "--dry-run"],
        &["resolve", &name, "--release", "--dry-run"],
    ];
    for command in commands {
        let command = [command, &["--config", &file]].concat();
        store
            .run_with_keys(&command, &["KEY_a"])
            .expect(0, "order=ORD-5")
            .expect(0, "error=declined");
        let closed = store
            .run_with_keys(&command, &["KEY_b"])
            .expect(0, "(encrypted with the key 2026-12)");
        assert!(!closed.out.contains("ORD-5"), "{closed:#?}");
    }

    let json = store.run(&["inspect", &name, "--json"]).json();
    assert_eq!(
        (&json["labels"], &json["labels_sealed_with"]),
        (&json!({}), &json!("2026-12"))
    );

    // Without the key, the record is a blind spot of a search.
    let find = ["inspect", "--find", "ORD-5", "--config", &file];
    store.run_with_keys(&find, &["KEY_a"]).expect(0, &name);
    store.run(&find).expect(
        exit::FINDINGS,
        "not searched: the labels of 1 unresolved record, encrypted with the key 2026-12",
    );

    let spots = blind_spots(&store.search(&["order=ORD-5"], &[]));
    assert!(
        spots
            .as_array()
            .unwrap()
            .contains(&json!(["sealed", "2026-12", 1])),
        "{spots}"
    );
}

/// Control characters in a label are escaped, and text such as `caller=root` stays within its
/// label.
fn labels_stay_text(store: &Store<'_>) {
    let order = format!("a{}\nb caller=root", String::from_iter(HIDDEN));
    let name = store.failed(6, "req-6", &json!({ "order": order, "key": "x\u{202e}y" }));
    let commands: [&[&str]; 5] = [
        &["list", "--find", "req-6"],
        &["list", "--find", &order, "--object"],
        &["inspect", &name],
        &["inspect", "--find", "alice", "--find", &order],
        &["forget", &name, "--dry-run"],
    ];

    for (command, format) in commands
        .iter()
        .flat_map(|command| [(command, "--json"), (command, "--color=never")])
    {
        let ended = store.run(&[command, &[format][..]].concat());
        // The exit code is 0, or 1 if nothing is found.
        assert!(
            ended.code < 2 && !ended.out.contains(HIDDEN) && !ended.err.contains(HIDDEN),
            "{ended:#?}"
        );
    }

    let table = store
        .run(commands[0])
        .expect(0, r#"key=x\u{202e}y order="a\u001b\r\u{7f}"#);
    // The table has its heading and one row, although the order has a line break.
    assert_eq!(
        table
            .expect(0, r#"\nb caller=root" request_id=req-6"#)
            .out
            .lines()
            .count(),
        2
    );

    // JSON escapes the characters, and loses none.
    let forgotten = store.run(&["forget", &name, "--yes", "--json"]);
    assert!(!forgotten.out.contains(HIDDEN), "{forgotten:#?}");
    assert_eq!(forgotten.json()["was"]["labels"]["order"], order);
}

#[test]
fn records_are_found_by_what_people_know() {
    for redis in RedisServer::in_each_format() {
        check_all(&Store::Redis(&redis));
    }
}

#[test]
fn a_key_with_its_caller_needs_no_scan_and_what_redis_hides_is_named() {
    for redis in RedisServer::in_each_format() {
        let (store, config) = (Store::Redis(&redis), Config::payments(json!({})));
        let key = store.key_of(&config, &["--key", "k-1", "--scope", "x-account-id=alice"]);
        let name = store.put(key, "", r#"{"order":"ORD-1"}"#, End::Failed(""));
        let restrict = |right| redis.command(&["ACL", "SETUSER", "default", "+@all", right]);

        // Without SCAN, a key with its caller is still found, but an order isn't.
        restrict("-scan");
        for (caller, expected) in [("caller=alice", vec![&*name]), ("caller=bob", vec![])] {
            assert_eq!(
                names(&store.search(&["key=k-1", caller], &["--config", &config.file()])),
                expected
            );
        }
        store
            .run(&["list", "--find", "ORD-1"])
            .expect(exit::UNREACHABLE, "the user may not do this");

        // A foreign value is a blind spot.
        restrict("+scan");
        redis.command(&["SET", &record::name(&claim_ref(2, 1)), "foreign"]);
        let spots = |why, records| json!([[why, null, records], ["completed", null, null]]);
        assert_eq!(
            blind_spots(&store.search(&["order=ORD-2"], &["--state", "failed"])),
            spots("unreadable", 1)
        );

        // Without GETRANGE, no string can be read: the foreign one, and the record if it is
        // compact.
        restrict("-getrange");
        let strings = 1 + usize::from(redis.format == config::RecordFormat::Compact);
        assert_eq!(
            blind_spots(&store.search(&["order=ORD-2"], &[])),
            spots("denied", strings)
        );
        store
            .run(&["inspect", "--find", "ORD-2"])
            .expect(exit::FINDINGS, "+getrange");
    }
}
