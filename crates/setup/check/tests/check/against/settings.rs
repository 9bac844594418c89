//! What `validate --against` says of a change of each setting. The last test checks that no setting
//! lacks a case.
//!
//! A row has the old settings, the new ones, and the finding as `SEVERITY CODE`, or `""` for none.
//! `{}` is the base: the embedded store, and one rule with the scope `x-a`.

use idempotency::config::{Setting, settings};
use serde_json::{Value, json};

use super::truth::{Sample, load};
use super::{compare_each, summary};

#[derive(Clone)]
struct Case {
    old: Value,
    new: Value,
    /// The finding, or `""` for none.
    expected: String,
}

/// Reads rows of old settings, new settings and findings. `whole` makes a configuration of each.
fn cases(table: Value, whole: impl Fn(&Value) -> Value) -> Vec<Case> {
    let case = |row: &Value| Case {
        old: whole(&row[0]),
        new: whole(&row[1]),
        expected: row[2].as_str().unwrap().to_owned(),
    };
    table.as_array().unwrap().iter().map(case).collect()
}

/// `base`, with its top-level members replaced by these.
fn merged(mut base: Value, settings: &Value) -> Value {
    base.as_object_mut()
        .unwrap()
        .extend(settings.as_object().unwrap().clone());
    base
}

/// The base configuration, with these settings in its rule.
fn with_rule(settings: &Value) -> Value {
    let rule = merged(
        json!({ "name": "pay", "scope": [{ "header": "x-a" }] }),
        settings,
    );
    json!({ "store": { "shared_data": {} }, "rules": [rule] })
}

/// An object with this value for each member of a top-level setting.
fn each_member(name: &str, value: &Value) -> Value {
    let setting = settings()
        .into_iter()
        .find(|setting| setting.name == name)
        .unwrap();
    setting
        .kind
        .settings()
        .iter()
        .map(|member| (member.name, value.clone()))
        .collect()
}

/// The setting `refusals`, with a format for each refusal.
fn formats() -> Value {
    each_member(
        "refusals",
        &json!({ "body": "${title}", "content_type": "text/json" }),
    )
}

/// The setting `labels`, with the key and a value from each of these places.
fn labels(places: Value) -> Value {
    let value = |(number, from)| json!({ "name": format!("value{number}"), "from": from });
    places
        .as_array()
        .unwrap()
        .iter()
        .enumerate()
        .map(value)
        .chain([json!("key")])
        .collect()
}

/// The changes that show in the store key or the fingerprint of a request, or in its refusal.
fn request_cases() -> Vec<Case> {
    let (a, b, key) = (
        json!({ "header": "x-a" }),
        json!({ "header": "x-b" }),
        json!({ "header": "idempotency-key" }),
    );
    let [scope, source, fingerprint, limit] = [
        "error changed-scope",
        "error changed-key",
        "error changed-fingerprint",
        "warning changed-limit",
    ];
    let spec = json!({ "authority": "host", "headers": ["x-a"], "body": { "as": "value", "exclude": ["/time"] } });
    let selected = json!({ "body": { "as": "value", "include": ["/id", "/type"] } });
    let claim = |key: &str| json!({ "scope": [{ "jwt_claim": "sub", "metadata_key": key }] });
    let from = |sources: Value| json!({ "key": { "from": sources } });
    let bodiless = json!({ "body": false });
    let any_size = json!({ "fingerprint": bodiless, "max_request_body_bytes": "unlimited" });

    let identity = json!([
        [{ "scope": [a, b] }, { "scope": [b, a] }, scope],
        [{}, { "scope": [a, { "constant": "c" }] }, scope],
        [{}, { "scope": "shared" }, scope],
        [{}, { "scope": [{ "cookie": "session" }] }, scope],
        [{}, { "require_caller": true }, ""],
        [{}, { "scope": [{ "header": "X-A" }] }, ""],
        [{ "scope": [{ "authorization": true }] }, { "scope": [{ "peer_certificate": "subject" }] }, scope],
        [claim("one"), claim("other"), scope],
        [claim("one"), { "scope": [{ "property": ["connection", "requested_server_name"] }] }, scope],
        [{}, { "namespace": "new" }, "error changed-namespace"],
        [{}, { "name": "renamed" }, ""],
        [{}, { "mode": "shadow" }, "error changed-coverage"],
        [{ "mode": "shadow" }, { "namespace": "new" }, ""],
        [{}, { "match": { "methods": ["PUT"], "hosts": ["a.test"], "path": { "exact": "/a" } } }, "error changed-coverage"],
        [{ "match": { "path": { "regex": "/pays?" } } }, { "match": { "path": { "prefix": "/pay" } } }, ""],
    ]);

    // A PUT or DELETE is then no longer covered.
    let without_header = "error changed-coverage, error changed-key";
    let keys = json!([
        [{}, { "header": "x-b" }, source],
        [{}, from(json!([key])), ""],
        [{}, from(json!([b, { "query": "q" }, { "form": "f" }, key])), limit],
        [from(json!([key, { "query": "q" }])), from(json!([{ "query": "q" }, key])), ""],
        [from(json!([{ "body": "/id" }])), from(json!([{ "property": ["filter_state", "key"] }])), source],
        [from(json!([{ "all": [b, { "body": "/id" }] }])), from(json!([{ "all": [{ "body": "/id" }, b] }])), source],
        [{}, from(json!([{ "all": [{ "query": "q" }, { "form": "f" }, { "property": ["filter_state", "key"] }] }])), without_header],
        [{}, from(json!([{ "all": [key, { "body": "/id" }] }])), without_header],
        [{}, { "key": { "syntax": "strict" } }, limit],
        [{ "key": { "syntax": "strict", "format": "uuid", "max_length": 36 } }, {}, ""],
        [from(json!([{ "body": "/id" }])), { "key": { "from": [{ "body": "/id" }], "syntax": "strict" } }, ""],
        [{}, { "key": { "format": "uuid" } }, limit],
        [{}, { "key": { "max_length": 30 } }, limit],
        [{ "key": { "format": "uuid" } }, { "key": { "format": "uuid", "max_length": 36 } }, ""],
        [{}, { "max_scope_length": 4 }, limit],
        [{ "scope": "shared" }, { "scope": "shared", "max_scope_length": 4 }, ""],
        [{}, { "max_request_body_bytes": 4 }, limit],
        [{ "fingerprint": bodiless }, any_size, ""],
        [any_size, { "fingerprint": bodiless, "max_request_body_bytes": 4 }, limit],
    ]);

    let fingerprints = json!([
        [{}, { "fingerprint": { "authority": false } }, fingerprint],
        [{}, { "fingerprint": { "body": false } }, fingerprint],
        [{}, { "fingerprint": { "body": { "as": "bytes" } } }, ""],
        [{ "fingerprint": { "headers": ["x-a", "x-b"] } }, { "fingerprint": { "headers": ["x-b", "x-a"] } }, fingerprint],
        [{ "fingerprint": selected }, { "fingerprint": { "body": { "as": "value", "include": ["/type", "/id"] } } }, ""],
        [{ "fingerprint": spec }, { "fingerprint": { "previous": [selected] } }, fingerprint],
        [{ "fingerprint": spec }, { "fingerprint": { "previous": [selected, spec] } }, ""],
    ]);

    // Two rows change many settings at once, none of which costs a retry its record.
    let harmless = json!([[{}, {
        "missing_key": "pass", "grpc": "pass", "upgrade": "pass", "body_timeout": "1s", "body_deadline": "2s",
        "max_response_body_bytes": 1, "lock_ttl": "1s", "record_ttl": "1m", "failed_ttl": "1m", "replay_statuses": ["2xx"],
        "release_statuses": [429], "on_abandoned": "retain",
        "in_flight": "wait", "wait_timeout": "1s", "trust_route_retries": true, "commit": "after_response",
        "execution": "detached_direct", "execute_timeout": "5s", "replay_header": "X-Again",
        "respond_timeout": "1s", "wait_for_service": "500ms", "labels": labels(json!([{ "body": "/id" }, { "header": "x-b" }, { "query": "q" }, { "form": "f" }])),
        "drop_response_headers": ["x-c"], "keep_response_headers": ["set-cookie"],
    }, ""], [{}, {
        "control": { "header": "x-control", "release_success": true, "max_ttl": "7d" },
        "not_processed": { "header": "x-retry", "value": "true" },
        "cors": { "origins": ["https://a.test"], "credentials": true },
        "statuses": each_member("statuses", &json!(418)), "refusals": formats(),
    }, ""]]);

    [identity, keys, fingerprints, harmless]
        .into_iter()
        .flat_map(|table| cases(table, with_rule))
        .collect()
}

/// The changes whose effect depends on the store, or on records that are older than the old
/// configuration.
fn record_cases() -> Vec<Case> {
    let [lost, may_lose, policy] = [
        "error changed-store",
        "warning changed-store",
        "warning changed-policy",
    ];
    let table = |settings: Value| json!({ "store": { "shared_data": settings } });
    let redis = |settings: Value| json!({ "store": { "redis": settings } });
    let link = redis(json!({ "cluster": "a" }));
    let url = |url: &str| redis(json!({ "url": url }));
    let sentinel = |name: &str| redis(json!({ "urls": ["redis://a:26379"], "sentinel": name }));
    let gateway = |host: &str| {
        redis(json!({ "cluster": "a", "gateway": { "dialect": "webdis", "authority": host } }))
    };
    let compact = redis(json!({ "cluster": "a", "format": "compact" }));

    // These rows and the next ones have top-level settings, and not those of the rule.
    let stores = json!([
        [{}, link, lost],
        [{}, table(json!({ "namespace": "new" })), lost],
        [{}, table(json!({ "max_records": 1000 })), lost],
        [{}, table(json!({ "max_bytes": 67_108_864 })), ""],
        [{}, table(json!({ "when_full": "evict_completed" })), policy],
        [
            link,
            redis(json!({ "cluster": "a", "key_prefix": "new:" })),
            lost
        ],
        [link, compact, "warning changed-format"],
        [compact, link, ""],
        [link, redis(json!({ "cluster": "b" })), may_lose],
        [
            link,
            redis(json!({ "cluster": "a", "service": { "authority": "b", "token_env": "T" } })),
            may_lose
        ],
        [
            link,
            redis(
                json!({ "cluster": "a", "timeout": "1s", "max_records": 9, "max_bytes": 9_000_000, "streams": 2 })
            ),
            ""
        ],
        [
            link,
            redis(
                json!({ "cluster": "a", "gateway": { "dialect": "upstash_resp2", "token_env": "T" } })
            ),
            may_lose
        ],
        [gateway("a"), gateway("b"), may_lose],
        [url("redis://a"), url("redis://a/1"), lost],
        [url("redis://a"), url("redis://b"), may_lose],
        [
            url("redis://a"),
            redis(json!({ "url": "rediss://me@A:6379/0", "password_env": "P", "min_replicas": 1 })),
            ""
        ],
        [
            url("redis://a"),
            redis(json!({ "urls": ["redis://b", "redis://a"] })),
            may_lose
        ],
        [
            redis(json!({ "urls": ["redis://a", "redis://b"] })),
            redis(json!({ "urls": ["redis://b", "redis://a"] })),
            ""
        ],
        [sentinel("one"), sentinel("other"), may_lose],
    ]);

    // `protect` takes the IDs of the keys, the one that encrypts, and the hash key's variable.
    let protect = |ids: &[&str], seal: &str, hash: &str| {
        let keys: Vec<Value> = ids
            .iter()
            .map(|id| json!({ "id": id, "env": id }))
            .collect();
        json!({ "protect": { "keys": keys, "seal_with": seal, "hash_key_env": hash } })
    };
    let (sealed, both) = (protect(&["a"], "a", "H"), protect(&["a", "b"], "b", "H"));

    // This one only decrypts.
    let opening =
        json!({ "protect": { "keys": [{ "id": "a", "env": "a" }], "hash_key_env": "H" } });
    let statuses = each_member("statuses", &json!(499));

    let others = json!([
        [{}, sealed, ""],
        [sealed, both, ""],
        [sealed, opening, ""],
        [sealed, {}, "error changed-protect"],
        [opening, {}, "warning changed-protect"],
        [sealed, protect(&["b"], "b", "H"), "error changed-protect"],
        [both, protect(&["b"], "b", "H"), "warning changed-protect"],
        [sealed, protect(&["a"], "a", "OTHER"), "warning changed-protect"],
        [{}, { "on_store_error": "allow" }, policy],
        [{}, { "defaults": { "on_abandoned": "takeover" } }, policy],
        [{ "defaults": { "on_abandoned": "retain" } }, {}, ""],
        [{ "defaults": { "fingerprint": { "previous": [{ "body": false }] } } }, {}, "warning changed-fingerprint"],
        [{}, { "route_metadata": false }, "warning changed-route"],
        [{}, {
            "statuses": statuses, "problem_type_base": "urn:a/", "log_fields": true, "metrics": { "per_rule": true },
            "execute_cluster": "a", "execute_if": [{ "property": ["a"], "equals": "a" }], "body_from": "reader",
            "execute_else": [{ "execute_cluster": "b", "execute_if": [{ "property": ["a"], "equals": "b" }] }],
            "limits": { "captured_bytes": 1, "detached_bytes": 1, "held_bytes": 9_000_000, "waiters": 1 },
        }, ""],
        [{}, { "refusals": formats() }, ""],
    ]);

    [stores, others]
        .into_iter()
        .flat_map(|table| cases(table, |top| merged(with_rule(&json!({})), top)))
        .collect()
}

/// The changes that only gRPC calls, MCP calls and event streams notice.
fn call_and_stream_cases() -> Vec<Case> {
    let protect = |more: Value| merged(json!({ "grpc": "protect" }), &more);
    let from = |source: Value| protect(json!({ "key": { "from": [source] } }));
    let (calls, field) = (protect(json!({})), json!({ "protobuf": 1 }));
    let streams = json!({ "event_streams": { "last_event": "data: [DONE]" } });

    let table = json!([
        [{}, calls, ""],
        [{ "grpc": "pass" }, calls, ""],
        [calls, { "grpc": "pass" }, "error changed-coverage"],
        [calls, {}, "error changed-limit"],
        [calls, protect(json!({ "grpc_end_timeout": "100ms" })), "warning changed-limit"],
        [calls, protect(json!({ "grpc_end_timeout": "2s" })), ""],
        [calls, protect(json!({ "grpc_replay_statuses": ["OK"], "grpc_release_statuses": ["ABORTED"] })), "warning changed-policy"],
        [from(field.clone()), from(json!({ "protobuf": 2 })), "error changed-key"],
        [calls, from(json!({ "all": [field, { "header": "x-b" }] })), "error changed-coverage, error changed-key"],
        [calls, protect(json!({ "labels": labels(json!([field, { "property": ["filter_state", "order"] }])) })), ""],
        [{}, streams, ""],
        [streams, {}, ""],
        [{}, { "mcp": true }, ""],
        [{ "mcp": true }, {}, "warning changed-limit"],
    ]);
    cases(table, with_rule)
}

/// The changes of what `key.format: uuid7` refuses.
fn key_age_cases() -> Vec<Case> {
    // Takes `record_ttl`, and the year of `not_before`.
    let timed = |ttl: &str, year: u32| {
        let key = json!({ "format": "uuid7", "not_before": format!("{year}-01-01T00:00:00Z") });
        json!({ "key": key, "record_ttl": ttl })
    };
    let table = json!([
        [{ "key": { "format": "uuid" } }, timed("2h", 2020), "warning changed-limit"],
        [timed("2h", 2020), { "key": { "format": "uuid" } }, "warning changed-policy"],
        [timed("2h", 2020), timed("3h", 2020), "warning changed-policy"],
        [timed("2h", 2020), timed("2h", 2019), "warning changed-policy"],
        [timed("2h", 2020), timed("3h", 2021), ""],
        [timed("2h", 2020), timed("1h", 2020), ""],
    ]);
    cases(table, with_rule)
}

/// The changes of whether a key is released after a request that may have run.
fn release_cases() -> Vec<Case> {
    const POLICY: &str = "warning changed-policy";
    let retaining = with_rule(&json!({}));
    let mut cases = Vec::new();

    for setting in ["on_failure", "on_unknown"] {
        let in_rule = with_rule(&json!({ setting: "release" }));
        let defaults = json!({ "defaults": { setting: "release" } });
        let by_default = merged(retaining.clone(), &defaults);
        let overridden = merged(with_rule(&json!({ setting: "retain" })), &defaults);

        for (old, new, expected) in [
            (&retaining, &in_rule, POLICY),
            (&retaining, &by_default, POLICY),
            (&retaining, &overridden, ""),
            (&in_rule, &by_default, ""),
            (&in_rule, &retaining, ""),
        ] {
            cases.push(Case {
                old: old.clone(),
                new: new.clone(),
                expected: expected.to_owned(),
            });
        }
    }

    cases.extend(status_cases());
    cases.extend(mark_cases());
    cases
}

/// The changes after which a retry with a new credential finds no mark.
fn mark_cases() -> Vec<Case> {
    const POLICY: &str = "warning changed-policy";
    let scope = json!([{ "authorization": true }]);
    let marking = |keys| json!({ "scope": scope, "mark_keys": keys });
    let refitted = |keys| json!({ "scope": scope, "mark_keys": keys, "fingerprint": { "headers": ["x-env"], "previous": [{}] } });

    let table = [
        (marking("random"), marking("none"), POLICY),
        (marking("all"), marking("random"), POLICY),
        (marking("random"), marking("all"), ""),
        (json!({}), json!({ "mark_keys": "none" }), ""),
        (marking("random"), refitted("random"), POLICY),
        (marking("none"), refitted("none"), ""),
    ];
    let case = |(old, new, expected): (_, _, &str)| Case {
        old: with_rule(&old),
        new: with_rule(&new),
        expected: expected.to_owned(),
    };
    table.into_iter().map(case).collect()
}

/// The changes of the lists of statuses.
fn status_cases() -> Vec<Case> {
    const POLICY: &str = "warning changed-policy";
    let strict = json!({ "release_statuses": [401, 429] });
    let releasing_409 = json!({ "release_statuses": [401, 409, 429] });
    let copied = json!({ "release_statuses": [401, 407, 408, 421, 425, 429, 501, 503] });
    let keeping_307 = json!({ "replay_statuses": ["2xx", 307] });
    let strict_grpc = json!({ "grpc": "protect", "grpc_release_statuses": ["UNAUTHENTICATED"] });
    let lax = json!({ "on_failure": "release" });
    let lax_with_4xx = json!({ "on_failure": "release", "replay_statuses": ["2xx", "3xx"] });

    let table = [
        (&strict, &json!({}), POLICY),
        (&json!({}), &strict, ""),
        (&strict, &releasing_409, POLICY),
        (&json!({}), &copied, POLICY),
        (&copied, &json!({}), ""),
        (&keeping_307, &json!({}), POLICY),
        (&strict_grpc, &json!({ "grpc": "protect" }), POLICY),
        (&lax, &lax_with_4xx, POLICY),
        (&lax_with_4xx, &lax, ""),
    ];
    let case = |(old, new, expected): (_, _, &str)| Case {
        old: with_rule(old),
        new: with_rule(new),
        expected: expected.to_owned(),
    };
    table.into_iter().map(case).collect()
}

fn assert_findings(cases: &[Case]) {
    let pairs: Vec<_> = cases
        .iter()
        .map(|case| (case.old.clone(), case.new.clone()))
        .collect();
    for (Case { old, new, expected }, report) in cases.iter().zip(compare_each(&pairs)) {
        assert_eq!(report["filters"][0]["valid"], true, "{report:#}");
        assert_eq!(summary(&report), *expected, "{old}\n{new}\n{report:#}");
    }
}

#[test]
fn a_setting_gives_a_finding_exactly_if_a_retry_loses_its_record() {
    let keys = ["bare", "\"8e03978e-40d5-43e8-bc93-6894a57f9324\""];
    let samples = keys.map(|key| Sample::new("POST", "b.test", "/pay", key));
    let cases = request_cases();

    // The filter's own code confirms each row: two requests show whether a retry is harmed.
    for Case { old, new, expected } in &cases {
        let is_harmful = samples
            .iter()
            .any(|sample| sample.is_harmed(&load(old), &load(new)));
        assert_eq!(is_harmful, !expected.is_empty(), "{old}\n{new}");
    }

    assert_findings(&cases);
}

#[test]
fn changes_of_the_store_and_its_protection_are_named() {
    assert_findings(&record_cases());
}

#[test]
fn changes_that_cost_calls_their_records_are_named() {
    assert_findings(&call_and_stream_cases());
}

#[test]
fn changes_that_admit_older_keys_are_named() {
    assert_findings(&key_age_cases());
}

#[test]
fn changes_that_release_more_keys_are_reported() {
    assert_findings(&release_cases());
}

#[test]
fn the_advice_waits_for_the_longest_life_that_the_service_can_give() {
    let old = with_rule(&json!({ "control": { "max_ttl": "7d" } }));
    let reports = compare_each(&[(old, with_rule(&json!({ "namespace": "new" })))]);
    assert!(
        reports[0].to_string().contains("168h (control.max_ttl)"),
        "{:#}",
        reports[0]
    );
}

/// The values at a path, through all lists on the way.
fn values<'a>(value: &'a Value, path: &[&str]) -> Vec<&'a Value> {
    match (value, path.split_first()) {
        (_, None) => vec![value],
        (Value::Array(items), Some(_)) => {
            items.iter().flat_map(|item| values(item, path)).collect()
        }
        (_, Some((name, rest))) => value
            .get(name)
            .map(|member| values(member, rest))
            .unwrap_or_default(),
    }
}

#[test]
fn every_setting_is_changed_by_a_case() {
    let cases = [
        request_cases(),
        record_cases(),
        call_and_stream_cases(),
        key_age_cases(),
        release_cases(),
    ]
    .concat();

    // `defaults` has the settings of a rule.
    let top = settings()
        .into_iter()
        .filter(|setting| setting.name != "defaults");
    let mut open: Vec<(Vec<&str>, Setting)> =
        top.map(|setting| (vec![setting.name], setting)).collect();

    // This walks the tree of settings, and notes those whose value no case changes.
    let mut missing = Vec::new();
    while let Some((path, setting)) = open.pop() {
        if cases
            .iter()
            .all(|case| values(&case.old, &path) == values(&case.new, &path))
        {
            missing.push(path.join("."));
        }
        open.extend(
            setting
                .kind
                .settings()
                .iter()
                .map(|inner| ([&path[..], &[inner.name]].concat(), inner.clone())),
        );
    }

    assert!(
        missing.is_empty(),
        "decide in src/change what these do to retries, and add a case: {missing:?}"
    );
}
