//! Resolve, release and forget: their forms, their audit lines, and records that change meanwhile.

use idempotency::store::{ClaimReply, Write};
use serde_json::{Value, json};
use testkit::RedisServer;
use testkit::cli::on_call::{FORGET, OnCall, RELEASE, RESOLVE};
use testkit::cli::{Config, run};
use testkit::record::{LEASE, LIFE, claim, claim_ref, completion, failure};

const CHANGED: &str = "The record has changed meanwhile";

/// The rules `payments`, for HTTP with responses of up to 100 bytes, and `calls`, for gRPC too.
fn two_rules() -> Config {
    let small = json!({"max_response_body_bytes": 100});
    let rules = [
        testkit::rule_for("payments", small),
        testkit::rule_for("calls", json!({"grpc": "protect"})),
    ];
    Config::from_rules(json!(rules))
}

fn failed_under(redis: &RedisServer, number: u64, rule: &str) -> String {
    let key = redis.failed(number);
    redis.set_fields(&key, &[("rule", rule)]);
    key
}

/// Returns the record as the command `inspect` shows it.
fn inspect(redis: &RedisServer, key: &str) -> Value {
    run(&[
        "inspect",
        "--json",
        "--show-body",
        "--redis",
        &redis.url(),
        key,
    ])
    .json()
}

#[tokio::test]
async fn each_change_follows_its_preview_and_leaves_one_audit_line() {
    for redis in RedisServer::in_each_format() {
        let config = two_rules();
        let log = config.put("audit", b"earlier\n");
        let operator = OnCall::start(
            &redis.url(),
            &["--config", &config.file(), "--audit-log", &log],
        )
        .await;
        let (failed, abandoned) = (failed_under(&redis, 1, "payments"), redis.abandoned(2));
        let before = redis.record(&failed);
        let redis_type = redis.command(&["TYPE", &failed]);

        // The preview shows what would be stored and what is left out, and the way back keeps the
        // input.
        let body = "\n{\n  \"card\": \"4111 ü\"\n}";
        let fields = [
            ("headers", "X-Card: 4111\n\nset-cookie: a=4111"),
            ("body", body),
            ("by", " ann "),
        ];
        let form = operator.form(&failed, &RESOLVE).await.with(&fields);
        let preview = operator
            .submit(&form)
            .await
            .expect(200, "x-card: 4111")
            .expect(200, "For 24h,");
        assert!(preview.part("left-out").ends_with("set-cookie"));
        let back = operator.submit(&preview.form().to("edit")).await.form();
        assert_eq!(back.fields["body"].replace("\r\n", "\n"), body);

        // No preview changes anything.
        operator.preview(&failed, &RELEASE).await;
        assert_eq!(
            (redis.record(&failed), operator.audited("done")),
            (before, vec![])
        );

        // The confirmation stores the response, in the format that the record had.
        let page = operator
            .submit(&preview.form())
            .await
            .expect(200, "ticket 7");
        page.expect(
            200,
            "Outcome unknown The service responded with an error. Resolved by ann",
        );
        let stored = inspect(&redis, &failed);
        assert_eq!(
            stored["response"]["headers"],
            json!([["x-card", "4111"], ["content-type", "application/json"]])
        );
        assert_eq!(
            [&stored["response"]["body"], &stored["resolved"]["by"]],
            [body, "ann"]
        );
        assert_eq!(redis.command(&["TYPE", &failed]), redis_type);

        // The same form only leads to its result again, and one with another response is refused.
        let resolved = redis.record(&failed);
        operator.submit(&preview.form()).await.expect(200, "Done");
        let other = preview.form().with(&[("body", "{}")]);
        operator.submit(&other).await.expect(409, CHANGED);
        assert_eq!(redis.record(&failed), resolved);

        // The other record is released, and the resolved one is forgotten.
        operator
            .change(&abandoned, &RELEASE)
            .await
            .expect(200, "Released");
        let forget = operator.preview(&failed, &FORGET).await;
        assert_eq!(redis.field(&failed, "state"), "completed");
        operator.submit(&forget).await.expect(200, "Removed");
        assert_eq!(redis.command(&["DBSIZE"]), "0");

        assert_three_audit_lines(&redis, &operator, &log, &failed, &abandoned);
    }
}

/// Asserts the lines for resolving `failed`, releasing `abandoned`, and forgetting `failed`. `log`
/// is the path of `--audit-log`.
fn assert_three_audit_lines(
    redis: &RedisServer,
    operator: &OnCall,
    log: &str,
    failed: &str,
    abandoned: &str,
) {
    let lines = operator.console.audit_lines();
    let first = json!({"event": "audit", "time": lines[0]["time"], "done": "resolved", "confirmed": true, "by": "ann",
        "note": "ticket 7", "status": 201, "expires": lines[0]["expires"].as_str().unwrap(),
        "redis": redis.addr().to_string(), "redis_key": failed, "rule": "payments", "was": "failed status",
        "owner": "01".repeat(16), "attempt": 1});
    assert_eq!(lines[0], first);
    assert!(
        lines[0]["time"]
            .as_str()
            .unwrap()
            .parse::<jiff::Timestamp>()
            .map(|time| std::time::SystemTime::try_from(time).unwrap())
            .is_ok()
    );
    assert_eq!(
        operator.audited("done"),
        ["resolved", "released", "forgotten"]
    );
    assert_eq!(
        operator.audited("was"),
        ["failed status", "abandoned", "completed"]
    );
    assert_eq!(operator.audited("redis_key"), [failed, abandoned, failed]);

    // The lines are appended to what the file had.
    let logged: String = lines.iter().map(|line| format!("{line}\n")).collect();
    assert_eq!(
        std::fs::read_to_string(log).unwrap(),
        format!("earlier\n{logged}")
    );

    // The stored response, which has the word "card", is not logged.
    assert!(!operator.console.output().contains("card"));
}

#[tokio::test]
async fn a_resolution_is_corrected_once_by_a_form_that_has_seen_it() {
    for redis in RedisServer::in_each_format() {
        let config = two_rules();
        let operator = OnCall::start(&redis.url(), &["--config", &config.file()]).await;
        let key = failed_under(&redis, 1, "payments");

        // A body with a typo gets a warning, but can be stored, and then replaced.
        let typo = operator
            .form(&key, &RESOLVE)
            .await
            .with(&[("body", "{\"id\": 7")]);
        let preview = operator
            .submit(&typo)
            .await
            .expect(200, "it is no valid JSON");
        assert_eq!(
            operator.submit(&preview.form()).await.actions(),
            ["replace", "forget"]
        );

        // The fields are those of `RESOLVE`, with another action. Its last field is the body.
        let replace = operator
            .preview(&key, &[&[("action", "replace")], &RESOLVE[1..]].concat())
            .await;
        operator.submit(&replace).await.expect(200, "Replaced");
        operator.submit(&replace).await.expect(200, "Replaced");
        let other = replace.with(&[("body", "{}")]);
        operator.submit(&other).await.expect(409, CHANGED);
        let stored = inspect(&redis, &key);
        assert_eq!(
            [&stored["response"]["body"], &stored["resolved"]["from"]],
            [RESOLVE[3].1, "failed status"]
        );
        assert_eq!(operator.audited("done"), ["resolved", "replaced"]);

        // A response from the service itself can't be replaced.
        assert_eq!(
            operator
                .record(&redis.completed(2, b"paid"))
                .await
                .actions(),
            ["forget"]
        );
    }
}

#[tokio::test]
async fn a_mistake_is_named_keeps_what_was_typed_and_changes_nothing() {
    let (redis, config) = (RedisServer::start(), two_rules());
    let operator = OnCall::start(&redis.url(), &["--config", &config.file()]).await;
    let (http, call) = (
        failed_under(&redis, 1, "payments"),
        failed_under(&redis, 2, "calls"),
    );
    let (before, long) = (
        [&http, &call].map(|key| redis.record(key)),
        "x".repeat(2048),
    );
    let grpc = |kind, body| [("kind", kind), ("status", ""), ("body", body)];
    let mut unnamed_mistakes = Vec::new();

    // The record, the fields that differ from `RESOLVE`, and the message.
    #[rustfmt::skip]
    let rows = [
        (&http, &[("status", "500")][..], "Status: 500 is not one that rule \"payments\" replays"),
        (&http, &[("status", "")], "Status: expected a number"),
        (&http, &[("status", "70000")], "Status: expected a number"),
        (&http, &[("status", "204")], "Body: a response with status 204 has none"),
        (&http, &[("headers", "no colon")], "Headers: expected 'name: value'"),
        (&http, &[("trailers", "x-sum: 7"), ("body", "")], "Trailers: Envoy can't send them without a body"),
        (&http, &[("body", &long)], "max_response_body_bytes"),
        (&http, &[("base64", "on")], "Body: expected base64"),
        (&http, &[("by", " ")], "Who and Why: both are needed"),
        (&http, &[("note", "")], "Who and Why: both are needed"),
        (&http, &[("note", &long)], "2048 bytes together"),
        (&http, &[("note", "a\u{1b}b")], "one line each"),
        (&http, &[("action", "delete")], "Choose to resolve"),
        (&call, &[], "gRPC status: choose one, or plain HTTP"),
        (&call, &grpc("OK", "{}"), "not binary protobuf"),
        (&call, &grpc("OK", "CgVwYXktNw=="), "Body: this looks like base64"),
        // These four bytes are valid both as base64 and as protobuf.
        (&call, &grpc("OK", "hAhA"), "Body: this looks like base64"),
        (&call, &grpc("UNAVAILABLE", ""), "grpc_replay_statuses"),
        (&call, &grpc("NOT_FOUND", "gone"), "give its text in gRPC message"),
        (&call, &[("kind", "OK"), ("status", "404"), ("body", "")], "Status: only plain HTTP has one"),
        (&call, &[("kind", "http"), ("grpc_message", "gone")], "gRPC message: plain HTTP has none"),
    ];
    for (key, fields, says) in rows {
        let mut form = operator.form(key, &RESOLVE).await.with(fields);

        // A mistake is refused even if the preview is skipped.
        for step in ["preview", "change"] {
            let page = operator.submit(&form.clone().to(step)).await;
            if page.response.status != 422 || !page.text().contains(says) {
                unnamed_mistakes.push(format!("{fields:?}: {}", page.text()));
                break;
            }

            // The page's form has all that was typed. The action is a button, so it is added here.
            form = form.to("preview");
            assert_eq!(
                page.form()
                    .with(&[("action", &form.fields["action"])])
                    .fields,
                form.fields
            );
        }
    }
    assert!(unnamed_mistakes.is_empty(), "{unnamed_mistakes:#?}");
    assert_eq!(
        (
            [&http, &call].map(|key| redis.record(key)),
            operator.audited("done")
        ),
        (before, vec![])
    );

    // Under a rule for gRPC, a plain HTTP response works once it is chosen.
    operator
        .change(&call, &[&RESOLVE[..], &[("kind", "http")]].concat())
        .await
        .expect(200, "Resolved");
    assert_eq!(inspect(&redis, &call)["response"]["status"], 201);
}

#[tokio::test]
async fn resolving_needs_a_rule_and_uses_the_records_rule_if_it_has_one() {
    for redis in RedisServer::in_each_format() {
        let config = two_rules();
        let operator = OnCall::start(&redis.url(), &["--config", &config.file()]).await;

        // A record without a rule, or with one that is gone, needs the operator's choice.
        for key in [redis.failed(1), failed_under(&redis, 2, "renamed")] {
            let form = operator.form(&key, &RESOLVE).await;
            operator.submit(&form).await.expect(422, "Rule: choose");
            let preview = operator.submit(&form.with(&[("rule", "payments")])).await;
            operator
                .submit(&preview.form())
                .await
                .expect(200, "Resolved");
        }

        // A record's own rule wins over that choice, so its limit of 100 bytes applies.
        let (key, long) = (failed_under(&redis, 3, "payments"), "x".repeat(101));
        let other = [("rule", "calls"), ("kind", "http"), ("body", &long)];
        operator
            .submit(&operator.form(&key, &RESOLVE).await.with(&other))
            .await
            .expect(422, "at most");

        // A console without the rules can only release.
        let operator = OnCall::start(&redis.url(), &[]).await;
        assert_eq!(
            operator
                .record(&key)
                .await
                .expect(200, "--config")
                .actions(),
            ["release"]
        );
        let form = operator.form(&key, &RESOLVE).await.to("change");
        operator
            .submit(&form)
            .await
            .expect(409, "Start the console with --config");
        operator
            .change(&key, &RELEASE)
            .await
            .expect(200, "Released");
        assert_eq!(operator.audited("done"), ["released"]);
    }
}

/// Something happens to a record while an operator has its forms open.
struct Race {
    /// Writes the record with this number, and returns its key.
    make: fn(&RedisServer, u64) -> String,
    /// Changes the record with this number and key.
    meanwhile: fn(&RedisServer, u64, &str),
    /// What the console then says to each of the forms.
    refusal: &'static str,
}

#[rustfmt::skip]
const RACES: [Race; 5] = [
    Race { make: RedisServer::abandoned, meanwhile: take_over, refusal: CHANGED },
    Race { make: RedisServer::abandoned, meanwhile: complete, refusal: CHANGED },
    Race { make: RedisServer::abandoned, meanwhile: renew, refusal: "its lease holds" },
    Race { make: RedisServer::failed, meanwhile: run_again, refusal: CHANGED },
    Race { make: RedisServer::failed, meanwhile: delete, refusal: CHANGED },
];

/// Owner 2 claims the record.
fn take_over(redis: &RedisServer, number: u64, _key: &str) {
    assert_eq!(
        redis.claim(&claim(&claim_ref(number, 2))),
        Ok(ClaimReply::Claimed { attempt: 2 })
    );
}

/// Owner 1 stores a response after all.
fn complete(redis: &RedisServer, number: u64, _key: &str) {
    redis
        .write(&claim_ref(number, 1), completion(b"late"))
        .unwrap();
}

/// Owner 1 renews its lease.
fn renew(redis: &RedisServer, number: u64, _key: &str) {
    let renewal = Write::Renew {
        lock_ttl: LEASE,
        record_ttl: LIFE,
    };
    redis.write(&claim_ref(number, 1), renewal).unwrap();
}

/// The record is removed. Owner 2 then claims the key, and fails.
fn run_again(redis: &RedisServer, number: u64, key: &str) {
    redis.command(&["DEL", key]);
    redis.claim(&claim(&claim_ref(number, 2))).unwrap();
    redis.write(&claim_ref(number, 2), failure()).unwrap();
}

fn delete(redis: &RedisServer, _number: u64, key: &str) {
    redis.command(&["DEL", key]);
}

/// The checks share one Redis and one console for each format of records.
#[tokio::test]
async fn a_record_that_has_changed_or_runs_is_not_overwritten() {
    for redis in RedisServer::in_each_format() {
        let config = Config::payments(json!({}));
        let operator = OnCall::start(&redis.url(), &["--config", &config.file()]).await;

        for (number, race) in (0..).zip(RACES) {
            assert_outdated_forms_are_refused(&redis, &operator, number, race).await;
        }
        let failed = assert_a_form_to_forget_does_nothing_else(&redis, &operator).await;
        assert!(operator.audited("done").is_empty());

        assert_one_confirmation_wins(&redis, &operator, &failed).await;
    }
}

async fn assert_outdated_forms_are_refused(
    redis: &RedisServer,
    operator: &OnCall,
    number: u64,
    race: Race,
) {
    let key = (race.make)(redis, number);
    let mut forms = Vec::new();
    for fields in [&RESOLVE[..], &RELEASE, &FORGET] {
        forms.extend([
            operator.form(&key, fields).await,
            operator.preview(&key, fields).await,
        ]);
    }

    (race.meanwhile)(redis, number, &key);
    let left = redis.record(&key);

    for form in &forms {
        operator.submit(form).await.expect(409, race.refusal);
    }
    assert_eq!(redis.record(&key), left);
}

/// Returns the key of the failed record that this leaves behind.
async fn assert_a_form_to_forget_does_nothing_else(
    redis: &RedisServer,
    operator: &OnCall,
) -> String {
    // The form that forgets a completed record can't resolve or release it.
    let key = redis.completed(9, b"paid");
    redis.set_fields(&key, &[("rule", "payments")]);
    let (forget, before) = (operator.preview(&key, &FORGET).await, redis.record(&key));
    for fields in [&RESOLVE[..], &RELEASE] {
        operator
            .submit(&forget.clone().with(fields))
            .await
            .expect(409, "it is completed");
    }
    assert_eq!(redis.record(&key), before);

    // Nor can it forget the failed record that has taken its place.
    run_again(redis, 9, &key);
    operator.submit(&forget).await.expect(409, CHANGED);
    key
}

/// `key` is that of a failed record, and the console has made no change yet.
async fn assert_one_confirmation_wins(redis: &RedisServer, operator: &OnCall, key: &str) {
    // Of eight confirmations at once, exactly one wins.
    let (resolve, release) = (
        operator.preview(key, &RESOLVE).await,
        operator.preview(key, &RELEASE).await,
    );
    let forms: Vec<_> = (0..8)
        .zip([&resolve, &release].repeat(4))
        .map(|(number, form)| form.clone().with(&[("by", &format!("operator {number}"))]))
        .collect();
    let pages = testkit::all_at_once(forms.iter().map(|form| operator.submit(form)));
    let mut statuses: Vec<u16> = pages
        .await
        .iter()
        .map(|page| page.response.status)
        .collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409, 409, 409, 409, 409, 409, 409]);
    assert_eq!(
        operator.audited("done"),
        [if redis.record(key).is_empty() {
            "released"
        } else {
            "resolved"
        }]
    );
}

#[tokio::test]
async fn a_release_warns_of_earlier_attempts_and_shows_an_audit_line_that_was_not_written() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    redis.set_fields(&key, &[("attempt", "2")]);

    // Each write to /dev/full fails, so the page must show the line, with its note "ticket 7".
    let operator = OnCall::start(&redis.url(), &["--audit-log", "/dev/full"]).await;
    operator
        .record(&key)
        .await
        .expect(200, "The earlier ones had other request ids");
    let page = operator
        .change(&key, &RELEASE)
        .await
        .expect(500, "Done, but without an audit line");
    page.expect(500, "ticket 7");
    assert_eq!(redis.command(&["DBSIZE"]), "0");
}
