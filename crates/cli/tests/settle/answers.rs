//! Which records `settle` asks the service about, and which answers it stores.

use std::sync::Arc;

use idempotency::config;
use idempotency::record::encryption::{Encryption, LabelPart};
use serde_json::{Value, json};
use testkit::cli::settle::service::{CONTROL, PAID, Service, noticed, paid, with_control};
use testkit::cli::settle::settling::Settling;
use testkit::cli::settle::stock::{Is, Record, Stock, name_of, number_of};
use testkit::cli::{Cli, Config, seal};
use testkit::{End, RawReply, RedisServer, rule_for};

const COMPLETE: &str = "outcome=complete";
/// This record is released, and fails again, while its first question is under way.
const REPLACED: u64 = 99;

/// What becomes of a record.
#[derive(Clone, Copy, PartialEq)]
enum Ends {
    Completed,
    /// It is asked about again. The output has this text, which is empty if the answer causes no
    /// warning.
    Open(&'static str),
    NotAsked,
}

/// Each rule has the labels `key` and `caller`, unless it names others.
fn rules() -> Config {
    let rule = |name, mut settings: Value| {
        settings["labels"] = settings
            .get("labels")
            .cloned()
            .unwrap_or(json!(["key", "caller"]));
        rule_for(name, settings)
    };
    Config::from_rules(json!([
        rule(
            "payments",
            json!({"on_abandoned": "retain", "max_response_body_bytes": 1024})
        ),
        rule("takeover", json!({"on_abandoned": "takeover"})),
        rule("shared", json!({"scope": "shared", "labels": ["key"]})),
        rule("calls", json!({"grpc": "protect"})),
        rule("shadow", json!({"mode": "shadow", "labels": []})),
        rule("off", json!({"mode": "off"})),
        rule("nameless", json!({"labels": ["key"]})),
        rule("keyless", json!({"labels": ["caller"]})),
        rule(
            "tokens",
            json!({"scope": [{"authorization": true}], "labels": ["key"]})
        ),
    ]))
}

/// Each row has a change to a failed payment with both labels, the service's answer, and the
/// result. Its position, from 0, is its record's number.
#[allow(clippy::type_complexity)]
fn cases() -> Vec<(Record, RawReply, Ends)> {
    // An answer that says "complete", with these bytes after that header.
    let raw = |rest: &str| {
        RawReply::new(
            format!("HTTP/1.1 201 Created\r\n{CONTROL}: {COMPLETE}\r\n{rest}"),
            End::Close,
        )
    };
    let many: [(&str, &[u8]); 5] = [
        ("location", b"/payments/1"),
        ("set-cookie", b"session=secret"),
        ("connection", b"x-hop"),
        ("x-hop", b"1"),
        ("keep-alive", b"timeout=5"),
    ];
    // The answer for a gRPC call, with this status.
    let call = |code: &'static str, body| {
        with_control(
            200,
            COMPLETE,
            &[
                ("grpc-status", code.as_bytes()),
                ("grpc-message", b"no%20such"),
            ],
            body,
        )
    };

    let same: fn(&mut Record) = |_| {};
    #[rustfmt::skip]
    let cases: Vec<(fn(&mut Record), RawReply, Ends)> = vec![
        // Whole answers. The test looks closer at the records 0 to 3.
        (same, with_control(201, COMPLETE, &many, PAID.as_bytes()), Ends::Completed),
        (|it| it.is = Is::Abandoned, paid(), Ends::Completed),
        (|it| it.rule = "calls", call("0", b"\x0a\x02ok"), Ends::Completed),
        (|it| it.rule = "calls", call("5", b""), Ends::Completed),
        (same, raw("transfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"), Ends::Completed),
        (same, with_control(402, COMPLETE, &[], &[b'x'; 1024]), Ends::Completed),
        (same, with_control(204, COMPLETE, &[], b""), Ends::Completed),
        (|it| it.rule = "takeover", paid(), Ends::Completed),
        (|it| { *it = Record { rule: "shared",..Record::scoped(None, it.number) } }, paid(), Ends::Completed),
        // Answers that don't say "complete".
        (same, noticed(), Ends::Open("")),
        (same, RawReply::whole(201, &[], PAID.as_bytes()), Ends::Open("")),
        (same, RawReply::whole(404, &[], b"secret"), Ends::Open("has answered 404")),
        (same, RawReply::whole(307, &[("location", b"/elsewhere")], b""), Ends::Open("has answered 307")),
        (same, RawReply::reset_before_response(), Ends::Open("no answer from http://127.0.0.1:")),
        (same, with_control(404, "outcome=release", &[], b""), Ends::Open("outcome=release is never obeyed")),
        (same, with_control(200, "outcome=fail", &[], b""), Ends::Open("")),
        // Answers that say so, but can't be stored.
        (same, with_control(201, "outcome=complete, ttl=x", &[], b""), Ends::Open("is malformed")),
        (same, with_control(201, "outcome=complete, response=omit", &[], b"secret"), Ends::Open("response=omit")),
        (same, with_control(503, COMPLETE, &[], b""), Ends::Open("503 is not one that rule \"payments\" replays")),
        (same, with_control(500, COMPLETE, &[], b""), Ends::Open("500 is not one that")),
        (same, with_control(201, COMPLETE, &[], &[b'x'; 1025]), Ends::Open("larger than max_response_body_bytes")),
        (same, with_control(201, COMPLETE, &[("x-a", b"\xff")], b""), Ends::Open("not UTF-8")),
        (same, raw("content-length: 9\r\n\r\nsecret"), Ends::Open("no answer from")),
        (same, raw("transfer-encoding: chunked\r\n\r\n6\r\nsecret\r\n"), Ends::Open("no answer from")),
        (same, raw("\r\nsecret"), Ends::Open("it may be cut off")),
        (same, call("0", b""), Ends::Open("doesn't protect gRPC calls")),
        (|it| it.rule = "calls", paid(), Ends::Open("needs the status 200 and a valid grpc-status")),
        // Records whose rule or labels don't let an answer be stored.
        (|it| it.rule = "removed", paid(), Ends::Open("names no rule of this configuration")),
        (|it| it.labels = r#"{"key":"secret"}"#.into(), paid(), Ends::Open("lacks its key or its caller")),
        (|it| it.labels = r#"{"caller":"secret"}"#.into(), paid(), Ends::Open("lacks its key or its caller")),
        (|it| it.labels.clear(), paid(), Ends::Open("lacks its key or its caller")),
        // Records that are not asked about.
        (|it| it.is = Is::Running, paid(), Ends::NotAsked),
        (|it| (it.is, it.rule) = (Is::Abandoned, "takeover"), paid(), Ends::NotAsked),
        (|it| (it.is, it.rule) = (Is::Abandoned, "removed"), paid(), Ends::NotAsked),
        (|it| it.rule = "shadow", paid(), Ends::NotAsked),
        (|it| it.rule = "off", paid(), Ends::NotAsked),
    ];

    let numbered = cases
        .into_iter()
        .zip(0..)
        .map(|((change, reply, ends), number)| {
            let mut record = Record::new(number);
            change(&mut record);
            (record, reply, ends)
        });
    numbered.collect()
}

/// Runs one `settle` on all `cases()`. `mod.rs` calls it for each store.
pub async fn only_a_whole_answer_completes_a_record(stock: Stock) {
    let (stock, cases, config) = (Arc::new(stock), cases(), rules());
    stock.add(
        cases
            .iter()
            .map(|(record, ..)| record.clone())
            .chain([Record::new(REPLACED)]),
    );

    let (replies, store) = (cases.clone(), Arc::clone(&stock));
    // `before` counts the earlier questions about the same record.
    let service = Service::start(move |query, before| match (query.number, before) {
        (REPLACED, 0) => {
            store.forget(REPLACED);
            store.add([Record {
                owner: 2,
                ..Record::new(REPLACED)
            }]);
            paid()
        }
        (REPLACED, _) => noticed(),
        (number, _) => replies[number as usize].1.clone(),
    });
    let service = service.await;

    // `settle` must ignore `http_proxy`. If it obeyed, the service would get the questions with a
    // whole URL as their path, and refuse them.
    let proxy = service.url().split("/secret").next().unwrap().to_owned();
    let address = stock.address();
    let settling = Settling::start_with(&address, &config, &service, |command| {
        command
            .env("http_proxy", proxy)
            .env_remove("no_proxy")
            .env_remove("NO_PROXY");
    });
    let settling = settling.await;

    let numbers = |wanted: fn(Ends) -> bool| -> Vec<u64> {
        cases
            .iter()
            .filter(|(_, _, ends)| wanted(*ends))
            .map(|(record, ..)| record.number)
            .collect()
    };
    let completed = numbers(|ends| ends == Ends::Completed);
    let open = [
        numbers(|ends| matches!(ends, Ends::Open(_))),
        vec![REPLACED],
    ]
    .concat();

    // A second question shows that the first answer has left its record open.
    for number in &open {
        service.wait_asked(*number, 2).await;
    }
    settling
        .wait_metric(
            "questions_total{outcome=\"completed\"}",
            completed.len() as u64,
        )
        .await;
    // The first answer about `REPLACED` is not stored, because its record has changed meanwhile.
    settling
        .wait_metric("questions_total{outcome=\"not_stored\"}", 1)
        .await;
    // The `+ 1` is the abandoned record of the rule `removed`, which is open but not asked about.
    settling
        .wait_metric("open_records", open.len() as u64 + 1)
        .await;

    let audit = settling.events("audit");
    let output = settling.stop().await;

    assert_eq!(stock.numbers("completed"), completed);
    let untouched = [numbers(|ends| ends != Ends::Completed), vec![REPLACED]].concat();
    assert_eq!(stock.numbers("failed,abandoned,in-flight"), untouched);
    assert!(service.questions().len() >= completed.len() + 2 * open.len());

    assert_each_case_was_asked_as_expected(&cases, &service, &output);

    // The record that took the other's place gets a question of its own.
    assert_ne!(service.about(REPLACED)[0].id, service.about(REPLACED)[1].id);

    assert_rules_that_cannot_be_settled_are_warned_of(&output);
    assert_questions_describe_records(&service);
    assert_answers_are_stored(&stock);
    assert_audit_lists(&audit, &completed);
}

fn assert_rules_that_cannot_be_settled_are_warned_of(output: &str) {
    let gaps: Vec<_> = output
        .lines()
        .filter_map(|line| line.strip_prefix("warning: rule ")?.split(',').next())
        .collect();
    assert_eq!(
        gaps,
        [
            "\"nameless\": its labels lack caller",
            "\"keyless\": its labels lack key",
            "\"tokens\": its caller is a credential"
        ]
    );
}

/// A completed record was asked about once, an open one again, and the others never.
fn assert_each_case_was_asked_as_expected(
    cases: &[(Record, RawReply, Ends)],
    service: &Service,
    output: &str,
) {
    for (Record { number, .. }, _, ends) in cases {
        let asked = service.about(*number);
        match ends {
            Ends::Completed => assert_eq!(asked.len(), 1, "{number}"),
            Ends::NotAsked => assert_eq!(asked.len(), 0, "{number}"),
            Ends::Open(text) => {
                assert!(output.contains(text), "{text}: {output}");
                // The question is repeated with the same ID, after at least 2 s.
                assert!(
                    asked[0].id == asked[1].id && (asked[1].at - asked[0].at).as_secs() >= 2,
                    "{number}"
                );
            }
        }
    }
}

/// The questions describe their records.
fn assert_questions_describe_records(service: &Service) {
    let query = &service.about(0)[0].body;
    let created = query["data"]["created"].as_str().unwrap();
    assert!(
        created
            .parse::<jiff::Timestamp>()
            .map(|time| std::time::SystemTime::try_from(time).unwrap())
            .unwrap()
            <= query["timestamp"]
                .as_str()
                .unwrap()
                .parse::<jiff::Timestamp>()
                .map(|time| std::time::SystemTime::try_from(time).unwrap())
                .unwrap()
    );
    // The question names the record without the prefix `idem:`.
    let data = json!({
        "record": name_of(0)[5..], "rule": "payments", "state": "failed", "reason": "status", "status": 500, "attempt": 1,
        "request_id": "req-7", "created": created, "labels": {"key": "secret-key-0", "caller": "secret-caller-0"},
    });
    assert_eq!(
        (&query["type"], &query["data"]),
        (&json!("idempotency.record.open"), &data)
    );

    let abandoned = &service.about(1)[0].body["data"];
    assert_eq!(
        json!([abandoned["state"], abandoned["reason"], abandoned["status"]]),
        json!(["abandoned", "abandoned", null])
    );
}

/// The stored responses are the service's answers.
fn assert_answers_are_stored(stock: &Stock) {
    let record = stock.inspect(&name_of(0));
    let response = &record["response"];
    let headers = json!([
        ["location", "/payments/1"],
        ["content-type", "application/json"]
    ]);
    assert_eq!(
        json!([response["status"], response["headers"], response["body"]]),
        json!([201, headers, PAID])
    );

    let call = |number| stock.inspect(&name_of(number))["response"]["grpc"].take();
    assert_eq!(
        call(2)["messages"],
        json!([{"bytes": 4, "compressed": false}])
    );
    assert_eq!(
        call(3),
        json!({"status": 5, "name": "NOT_FOUND", "message": "no such", "messages": []})
    );
}

/// Each completed record has one line in the audit.
fn assert_audit_lists(audit: &[Value], completed: &[u64]) {
    let mut audited: Vec<_> = audit
        .iter()
        .map(|line| number_of(line["redis_key"].as_str().unwrap()))
        .collect();
    audited.sort_unstable();
    assert_eq!(audited, completed);
    let line = audit
        .iter()
        .find(|line| line["redis_key"] == name_of(0))
        .unwrap();
    assert_eq!(
        json!([
            line["done"],
            line["confirmed"],
            line["by"],
            line["status"],
            line["was"]
        ]),
        json!(["resolved", true, "settle", 201, "failed status"])
    );
}

/// `protect` encrypts labels and responses. The configuration's key has the ID `2026-12`.
#[tokio::test(flavor = "multi_thread")]
async fn under_protect_labels_are_opened_and_the_answer_is_sealed() {
    let (stock, config) = (Stock::Redis(RedisServer::start()), seal::protected());
    // A failed record whose labels are sealed with the key `id`.
    let sealed = |number, id: &str| {
        let text = std::fs::read_to_string(config.file())
            .unwrap()
            .replace("2026-12", id);
        let keys = Encryption::load(
            &config::load(text.as_bytes()).unwrap().protect.unwrap(),
            seal::key,
        )
        .unwrap();
        let record = Record::scoped(None, number);
        let claim = record.claim_ref();
        Record {
            labels: keys.seal_label(
                &claim.key,
                &claim.owner,
                LabelPart::Request,
                record.labels.clone(),
            ),
            ..record
        }
    };

    // The configuration has the key of the first record, and lacks that of the second.
    stock.add([sealed(1, "2026-12"), sealed(2, "2025-01")]);
    let keys = ["KEY_a", "KEY_b"].map(|name| (name, seal::key(name).unwrap()));
    let service = Service::start(|_, _| paid()).await;
    let address = stock.address();
    let settling = Settling::start_with(&address, &config, &service, |command| {
        command.envs(keys.clone());
    });
    let settling = settling.await;

    settling
        .wait_metric("questions_total{outcome=\"completed\"}", 1)
        .await;
    settling
        .wait_output("not stored: the record's labels are encrypted with the key \"2025-01\"")
        .await;
    let output = settling.stop().await;
    assert!(output.contains("so the status query lacks them"));

    assert_eq!(
        service.about(1)[0].body["data"]["labels"]["key"],
        "secret-key-1"
    );
    assert_eq!(service.about(2)[0].body["data"]["labels"], json!({}));
    assert_eq!(
        (stock.numbers("completed"), stock.numbers("failed")),
        (vec![1], vec![2])
    );
    let name = Record::scoped(None, 1).name();
    assert_eq!(stock.inspect(&name)["response"]["sealed_with"], "2026-12");

    let reveal = [
        "inspect",
        "--reveal",
        "--show-body",
        "--config",
        &config.file(),
        "--store",
        &stock.address(),
        "--redis-key",
        &name,
    ];
    Cli::new(&reveal).envs(keys).run().expect(0, PAID);
}
