//! Each mistake in a configuration gives the exact error that an operator reads, and each valid
//! configuration gives its exact warnings.
//!
//! The cases are the text files of this folder, in the format of [`testkit::config_cases`]. The
//! case "minimal" sets only a store and a rule's name and scope. The case "full" sets other values
//! than the defaults, which the tests here repeat.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "clippy.toml allows them only inside test functions"
)]

mod answers;
mod grpc;
mod paths;

use std::time::Duration;

use idempotency::config::{
    AuthorityPart, BodyFrom, BodyPart, Commit, Config, Dialect, Execution, FingerprintSpec,
    GatewayConfig, HostPattern, InFlight, KeyFormat, KeySyntax, MissingKey, Mode, OnAbandoned,
    OnFailure, OnStoreError, PathMatcher, RecordFormat, RedisConfig, Rule, Scope, ScopePart,
    ServerConfig, ServiceConfig, SharedDataConfig, StatusMeaning, Statuses, StoreConfig,
    Unprotectable, WhenFull, is_body_reader, load,
};
use testkit::config_cases;

/// Loads the case of this name, which must be accepted.
fn good(name: &str) -> Config {
    let json = &config_cases::named(name).input;
    load(json.as_bytes()).unwrap_or_else(|errors| panic!("{name} was refused:\n{errors}"))
}

/// The errors for a configuration, which must be refused.
fn refusal(json: &str) -> String {
    load(json.as_bytes())
        .map(|config| format!("{config:?}"))
        .unwrap_err()
        .to_string()
}

/// A configuration whose only rule has these settings beside its name and scope.
fn with_rule(settings: &str) -> String {
    format!(
        r#"{{"store": {{"shared_data": {{}}}},
            "rules": [{{"name": "r", "scope": [{{"header": "x-account-id"}}], {settings}}}]}}"#
    )
}

#[test]
fn every_bad_file_is_refused_with_its_text() {
    // The bound only shows that the cases were found.
    assert!(config_cases::refused().count() > 200);
    let mut wrong = Vec::new();
    for case in config_cases::refused() {
        let (name, expected) = (&case.name, case.messages.join("\n"));
        match load(case.input.as_bytes()) {
            Ok(_) => wrong.push(format!("{name} was accepted")),
            Err(errors) if errors.to_string() == expected => {}
            Err(errors) => wrong.push(format!("{name}:\n got: {errors}\nwant: {expected}")),
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n\n"));
}

#[test]
fn every_good_file_is_accepted_with_its_warnings_and_no_others() {
    assert!(config_cases::accepted().any(|case| !case.messages.is_empty()));
    for case in config_cases::accepted() {
        assert_eq!(good(&case.name).warnings, case.messages, "{}", case.name);
    }
}

#[test]
fn what_is_left_out_has_the_documented_default() {
    let config = good("minimal");

    let StoreConfig::SharedData(store) = &config.store else {
        panic!("another store")
    };
    let expected = SharedDataConfig {
        namespace: None,
        max_records: 131_072,
        max_bytes: 134_217_728,
        when_full: WhenFull::Reject,
    };
    assert_eq!(*store, expected);
    assert_eq!(config.on_store_error, OnStoreError::Deny);
    assert_eq!(config.problem_type_base, "urn:envoy-idempotency:problems/");
    assert_eq!(config.limits.captured_bytes, 67_108_864);
    assert_eq!(config.limits.held_bytes, 268_435_456);
    assert_eq!(config.limits.detached_bytes, 67_108_864);
    assert_eq!(config.execute_cluster, None);
    assert_eq!(config.limits.waiters, 1024);
    let statuses = Statuses {
        missing_key: 400,
        invalid_key: 400,
        invalid_scope: 400,
        invalid_request: 400,
        grpc_not_protected: 415,
        upgrade_not_protected: 400,
        body_timeout: 408,
        payload_too_large: 413,
        in_flight: 409,
        mismatch: 422,
        failed: 424,
        abandoned: 424,
        response_not_kept: 409,
        store_unavailable: 503,
        store_full: 503,
        over_share: 429,
        execution_unavailable: 503,
    };
    assert_eq!(config.statuses, statuses);
}

#[test]
fn what_is_left_out_of_a_rule_has_the_documented_default() {
    let config = good("minimal");

    assert_eq!(config.rules.len(), 1);
    let rule = &config.rules[0];
    assert_eq!(rule.name, "payments");
    assert_eq!(rule.matcher.methods, ["POST", "PATCH"]);
    assert!(rule.matcher.hosts.is_empty());
    assert!(matches!(rule.matcher.path, PathMatcher::Any));
    assert_eq!(rule.mode, Mode::Enforce);
    assert_eq!(rule.header, "idempotency-key");
    assert_eq!(rule.key.max_length, 255);
    assert_eq!(rule.key.format, KeyFormat::Any);
    assert_eq!(rule.key.syntax, KeySyntax::Lenient);
    assert_eq!(rule.missing_key, MissingKey::Reject);
    assert_eq!(
        (rule.grpc, rule.upgrade),
        (Unprotectable::Reject, Unprotectable::Reject)
    );
    assert_eq!(rule.namespace, "");
    assert_eq!(
        rule.scope,
        Scope::Parts(vec![ScopePart::Header("x-account-id".to_owned())])
    );
    assert_eq!(rule.max_scope_length, 255);
    let recipe = FingerprintSpec {
        authority: AuthorityPart::Whole,
        headers: Vec::new(),
        body: BodyPart::Bytes,
    };
    assert_eq!(
        (&rule.fingerprint, &*rule.fingerprint_previous),
        (&recipe, &[][..])
    );
    assert_eq!(rule.body_timeout, Duration::from_secs(15));
    assert_eq!(rule.body_deadline, Duration::from_secs(60));
    assert_eq!(rule.max_request_body_bytes, 1_048_576);
    assert_eq!(rule.max_response_body_bytes, 262_144);
    assert_eq!(rule.lock_ttl, Duration::from_secs(60));
    assert_eq!(rule.record_ttl, Duration::from_secs(86_400));
    assert_eq!(rule.failed_ttl, Duration::from_secs(86_400));

    for (status, meaning) in [
        (200, StatusMeaning::Replay),
        (302, StatusMeaning::Replay),
        (404, StatusMeaning::Replay),
        (401, StatusMeaning::Release),
        (429, StatusMeaning::Release),
        (503, StatusMeaning::Release),
        (500, StatusMeaning::Failure),
        (504, StatusMeaning::Failure),
        (101, StatusMeaning::Failure),
    ] {
        assert_eq!(rule.statuses.meaning(status), meaning, "{status}");
    }
    assert_eq!(
        rule.statuses.release,
        [401, 407, 408, 421, 425, 429, 501, 503]
    );

    assert_eq!(rule.on_failure, OnFailure::Retain);
    assert_eq!(rule.on_unknown, OnFailure::Retain);
    assert_eq!(rule.on_abandoned, OnAbandoned::Retain);
    assert_eq!(rule.in_flight, InFlight::Reject);
    assert_eq!(rule.wait_timeout, Duration::from_secs(10));
    assert!(!rule.trust_route_retries);
    assert_eq!(rule.commit, Commit::BeforeResponseEnd);
    assert_eq!(rule.replay_header, "Idempotent-Replayed");
    assert!(rule.drop_response_headers.is_empty() && rule.keep_response_headers.is_empty());
}

#[test]
fn every_setting_arrives_where_it_belongs() {
    let config = good("full");

    let StoreConfig::SharedData(store) = &config.store else {
        panic!("another store")
    };
    let expected = SharedDataConfig {
        namespace: Some("payments-1".to_owned()),
        max_records: 1000,
        max_bytes: 2_097_152,
        when_full: WhenFull::EvictCompleted,
    };
    assert_eq!(*store, expected);
    assert_eq!(config.on_store_error, OnStoreError::Allow);
    assert_eq!(
        config.problem_type_base,
        "https://docs.example.com/problems#"
    );
    assert_eq!(config.limits.captured_bytes, 1_048_576);
    assert_eq!(config.limits.held_bytes, 2_097_152);
    assert_eq!(config.limits.waiters, 100);
    let statuses = Statuses {
        missing_key: 401,
        invalid_key: 402,
        invalid_scope: 403,
        invalid_request: 411,
        grpc_not_protected: 412,
        upgrade_not_protected: 426,
        body_timeout: 404,
        payload_too_large: 405,
        in_flight: 425,
        mismatch: 407,
        failed: 408,
        abandoned: 409,
        response_not_kept: 410,
        store_unavailable: 500,
        store_full: 507,
        over_share: 403,
        execution_unavailable: 503,
    };
    assert_eq!(config.statuses, statuses);
}

#[test]
fn every_setting_of_a_rule_arrives_where_it_belongs() {
    let config = good("full");

    let rule = &config.rules[0];
    assert_eq!(rule.name, "payments");
    assert_eq!(rule.matcher.methods, ["POST", "PUT", "DELETE"]);
    let hosts = [
        HostPattern::Exact("api.example.com".to_owned()),
        HostPattern::Suffix(".example.org".to_owned()),
    ];
    assert_eq!(rule.matcher.hosts, hosts);
    assert!(matches!(&rule.matcher.path, PathMatcher::Prefix(prefix) if prefix == "/api/"));
    assert_eq!(rule.mode, Mode::Off);
    assert_eq!(rule.header, "x-operation-id");
    assert_eq!(rule.key.max_length, 36);
    assert_eq!(rule.key.format, KeyFormat::Uuid);
    assert_eq!(rule.key.syntax, KeySyntax::Strict);
    assert_eq!(rule.missing_key, MissingKey::Pass);
    assert_eq!(
        (rule.grpc, rule.upgrade),
        (Unprotectable::Pass, Unprotectable::Pass)
    );
    assert_eq!(rule.namespace, "payments v1");
    let Scope::Parts(parts) = &rule.scope else {
        panic!("shared")
    };
    assert_eq!(parts.len(), 5);
    assert_eq!(rule.max_scope_length, 100);
    assert_eq!(
        (rule.fingerprint.authority, &rule.fingerprint.body),
        (AuthorityPart::Ignored, &BodyPart::Ignored)
    );
    assert_eq!(
        rule.fingerprint.headers,
        ["content-digest", "content-length"]
    );
    assert_eq!(rule.body_timeout, Duration::from_millis(1500));
    assert_eq!(rule.body_deadline, Duration::from_secs(9));
    assert_eq!(rule.max_request_body_bytes, 1000);
    assert_eq!(rule.max_response_body_bytes, 2000);
    assert_eq!(rule.lock_ttl, Duration::from_secs(30));
    assert_eq!(rule.record_ttl, Duration::from_secs(3600));
    assert_eq!(rule.failed_ttl, Duration::from_secs(7200));
    assert_eq!(
        // The classes are 1xx to 5xx.
        rule.statuses.replay_classes,
        [false, true, false, false, true]
    );
    assert_eq!(rule.statuses.replay, [303, 404]);
    assert_eq!(rule.statuses.release, [429, 501]);
    assert_eq!(rule.on_failure, OnFailure::Retain);
    assert_eq!(rule.on_unknown, OnFailure::Retain);
    assert_eq!(rule.on_abandoned, OnAbandoned::Retain);
    assert_eq!(rule.in_flight, InFlight::Wait);
    assert_eq!(rule.wait_timeout, Duration::from_secs(20));
    assert!(rule.trust_route_retries);
    assert_eq!(rule.commit, Commit::AfterResponse);
    assert_eq!(rule.replay_header, "X-Replayed");
    assert_eq!(rule.drop_response_headers, ["x-served-by"]);
    assert_eq!(rule.keep_response_headers, ["set-cookie"]);
}

/// The settings of Redis in an accepted case.
fn redis(name: &str) -> RedisConfig {
    match good(name).store {
        StoreConfig::Redis(redis) => redis,
        StoreConfig::SharedData(_) => panic!("{name} has another store"),
    }
}

#[test]
fn what_is_left_out_of_redis_has_the_documented_default() {
    let expected = RedisConfig {
        cluster: "redis-link".to_owned(),
        server: None,
        timeout: Duration::from_millis(250),
        key_prefix: "idem:".to_owned(),
        format: RecordFormat::Hash,
        max_records: None,
        max_bytes: None,
        streams: 1,
        gateway: None,
        service: None,
    };
    assert_eq!(redis("redis_minimal"), expected);
}

#[test]
fn every_setting_of_redis_arrives_where_it_belongs() {
    let expected = RedisConfig {
        cluster: "redis-link".to_owned(),
        server: None,
        timeout: Duration::from_millis(500),
        key_prefix: "payments:".to_owned(),
        format: RecordFormat::Compact,
        max_records: Some(1_000_000),
        max_bytes: Some(1 << 30),
        streams: 4,
        gateway: None,
        service: None,
    };
    assert_eq!(redis("redis"), expected);
    assert_eq!(redis("redis_camel_case"), expected);
}

#[test]
fn a_server_is_named_by_its_url() {
    let url = "rediss://filter@redis.example.com:6379/1".to_owned();
    let server = ServerConfig {
        urls: vec![url],
        sentinel: None,
        password_env: Some("REDIS_PASSWORD".to_owned()),
        min_replicas: 0,
    };
    assert_eq!(redis("redis_server").server, Some(server));

    let urls = ["redis://10.0.0.1:26379", "redis://10.0.0.2:26379"]
        .map(str::to_owned)
        .to_vec();
    let server = ServerConfig {
        urls,
        sentinel: Some("payments".to_owned()),
        password_env: None,
        min_replicas: 0,
    };
    assert_eq!(redis("redis_sentinel").server, Some(server));
}

#[test]
fn a_gateway_says_its_dialect_and_what_it_wants_to_hear() {
    let gateway = |name: &str| redis(name).gateway.expect("a gateway");
    let webdis = GatewayConfig {
        dialect: Dialect::Webdis,
        authority: "redis".to_owned(),
        token_env: None,
    };
    assert_eq!(gateway("redis_webdis"), webdis);

    let upstash = GatewayConfig {
        dialect: Dialect::UpstashResp2,
        authority: "eu1-example.upstash.io".to_owned(),
        token_env: Some("UPSTASH_REDIS_REST_TOKEN".to_owned()),
    };
    assert_eq!(gateway("redis_upstash"), upstash.clone());

    let own = GatewayConfig {
        dialect: Dialect::UpstashBase64,
        token_env: Some("TOKEN".to_owned()),
        ..upstash
    };
    assert_eq!(gateway("redis_upstash_base64"), own);
}

#[test]
fn the_store_service_and_the_replicas_arrive_where_they_belong() {
    let default = ServiceConfig {
        authority: "idempotency-store".to_owned(),
        token_env: None,
    };
    assert_eq!(redis("redis_service").service, Some(default));

    let own = ServiceConfig {
        authority: "store.shop".to_owned(),
        token_env: Some("TOKEN".to_owned()),
    };
    assert_eq!(redis("redis_service_with_token").service, Some(own));
    assert_eq!(redis("redis_min_replicas").server.unwrap().min_replicas, 2);
}

#[test]
fn a_body_reader_has_its_role_and_nothing_else() {
    assert!(is_body_reader(br#" { "role": "body_reader" } "#));
    for other in [
        r#"{"role": "reader"}"#,
        "{}",
        "",
        &config_cases::named("role_beside_settings").input,
    ] {
        assert!(!is_body_reader(other.as_bytes()), "{other}");
    }
}

#[test]
fn the_body_comes_from_envoy_unless_a_reader_is_asked_for() {
    assert_eq!(
        [
            good("minimal").body_from,
            good("body_from_reader").body_from
        ],
        [BodyFrom::Envoy, BodyFrom::Reader]
    );
}

#[test]
fn a_detached_rule_retains_what_was_abandoned_unless_it_says_otherwise() {
    let config = good("detached");
    assert_eq!(
        config.execute_cluster.as_deref(),
        Some("idempotency-execute")
    );
    assert_eq!(config.limits.detached_bytes, 1_310_720);
    assert_eq!(config.statuses.execution_unavailable, 429);

    let rules: Vec<_> = config
        .rules
        .iter()
        .map(|rule| (rule.execution, rule.on_abandoned))
        .collect();
    let detached = |millis| Execution::Detached {
        timeout: Duration::from_millis(millis),
    };
    let expected = [
        // The first two rules are detached, and only the second sets `on_abandoned`.
        (detached(30_000), OnAbandoned::Retain),
        (detached(100), OnAbandoned::Takeover),
        (Execution::Inline, OnAbandoned::Retain),
    ];
    assert_eq!(rules, expected);
}

#[test]
fn camel_case_doubles_and_settings_in_defaults_mean_the_same() {
    for name in ["full_camel_case", "full_doubles", "full_in_defaults"] {
        assert_eq!(
            format!("{:?}", good(name)),
            format!("{:?}", good("full")),
            "{name}"
        );
    }
}

#[test]
fn a_rule_takes_from_defaults_what_it_does_not_set() {
    // The first rule sets nothing. The second sets its scope, `lock_ttl`, `key.max_length` and
    // `fingerprint.headers`.
    let config = good("defaults");
    let [first, second] = config.rules.as_slice() else {
        panic!("two rules")
    };

    assert_eq!(
        first.scope,
        Scope::Parts(vec![ScopePart::Header("x-tenant".to_owned())])
    );
    assert_eq!(
        second.scope,
        Scope::Parts(vec![ScopePart::Header("x-account-id".to_owned())])
    );
    assert_eq!(
        (first.lock_ttl, second.lock_ttl),
        (Duration::from_secs(10), Duration::from_secs(20))
    );
    // Objects are merged member by member.
    assert_eq!(
        (first.key.format, second.key.format),
        (KeyFormat::Uuid, KeyFormat::Uuid)
    );
    assert_eq!((first.key.max_length, second.key.max_length), (36, 100));
    let authority = |rule: &Rule| rule.fingerprint.authority;
    assert_eq!(
        [authority(first), authority(second)],
        [AuthorityPart::Ignored; 2]
    );
    assert_eq!(second.fingerprint.headers, ["content-type"]);
}

#[test]
fn release_wins_over_a_class_that_is_replayed() {
    let config = load(
        with_rule(r#""replay_statuses": ["2xx", "5xx"], "release_statuses": [503]"#).as_bytes(),
    )
    .unwrap();
    let statuses = &config.rules[0].statuses;
    assert_eq!(statuses.meaning(500), StatusMeaning::Replay);
    assert_eq!(statuses.meaning(503), StatusMeaning::Release);
}

#[test]
fn the_store_sustains_its_records_over_the_longest_record_ttl_in_force() {
    let config = good("sustained");
    // 7,200 records last for 2 h, the longest `record_ttl` of a rule that is not off: one key a
    // second.
    assert_eq!(config.sustained_keys_per_100_seconds(), Some(100));
    // Records of a rule in shadow take up room too: the default 131,072 over 1 h, which
    // are 36.4 keys a second.
    let shadow = good("shadow");
    assert_eq!(shadow.rules[0].mode, Mode::Shadow);
    assert_eq!(shadow.sustained_keys_per_100_seconds(), Some(3640));
    // The rate is computed only for the embedded store.
    assert_eq!(good("redis").sustained_keys_per_100_seconds(), None);
}

#[test]
fn deep_nesting_is_refused_before_the_stack_ends() {
    for (open, close) in [("[", "]"), ("{\"a\":", "}")] {
        let json = format!(
            "{{\"store\": {}1{}}}",
            open.repeat(200_000),
            close.repeat(200_000)
        );
        assert!(
            refusal(&json).starts_with("configuration: not valid JSON: recursion limit exceeded")
        );
    }
}

#[test]
fn a_long_value_is_cut_off_in_the_message() {
    let message = refusal(&with_rule(&format!(
        r#""lock_ttl": "{}""#,
        "9".repeat(10_000)
    )));

    // The message shows 64 characters of the value: its opening quote and 63 digits.
    assert!(message.len() < 300, "{message}");
    assert!(
        message.contains(&format!("got \"{}…, expected", "9".repeat(63))),
        "{message}"
    );
}

#[test]
fn a_message_stays_on_one_line_whatever_the_value() {
    for settings in [
        r#""mode": "a\nb\r\u001b[31m""#,
        r#""a\nb": 1"#,
        r#""match": {"path": {"regex": "(\n"}}"#,
    ] {
        let message = refusal(&with_rule(settings));
        assert!(!message.contains(char::is_control), "{message:?}");
    }
}

#[test]
fn each_error_has_a_path_and_a_message() {
    let errors = load(with_rule(r#""lock_ttl": 60"#).as_bytes()).unwrap_err();
    assert_eq!(errors.0.len(), 1);
    assert_eq!(errors.0[0].path, "rules[0].lock_ttl");
    assert_eq!(
        errors.0[0].to_string(),
        format!("{}: {}", errors.0[0].path, errors.0[0].message)
    );
}
