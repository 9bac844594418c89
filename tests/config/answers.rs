//! What the settings for refusals and for the service's headers mean once they are loaded.
//!
//! A refusal's format is a JSON body with placeholders such as `${status}`, which `VALUES` fills
//! here.

use std::time::Duration;

use idempotency::config::{Config, Control, NotProcessed, RefusalValues, Refusals, load};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{good, refusal, with_rule};

const VALUES: RefusalValues<'static> = RefusalValues {
    status: 409,
    refusal: "in-flight",
    title: "T",
    detail: "say \"${title}\"\n",
    reason: None,
    retry_after: Some(2),
    instance: Some("urn:i"),
    record: None,
};

/// A configuration in which every refusal has this body.
fn with_body(body: &str) -> String {
    with_rule(&format!(r#""refusals": {{"default": {{"body": {body}}}}}"#))
}

/// The body of the first rule's refusal `in-flight`.
fn rendered(config: &Config, values: &RefusalValues<'_>) -> String {
    String::from_utf8(
        config
            .rules
            .first()
            .unwrap()
            .refusals
            .format("in-flight")
            .unwrap()
            .render(values),
    )
    .unwrap()
}

#[test]
#[rustfmt::skip]
fn a_placeholder_is_a_value_alone_and_text_within_text() {
    for (body, expected) in [
        (r#"["${status}", "${retry_after}", "${reason}", "${refusal}"]"#, r#"[409,2,null,"in-flight"]"#),
        (r#""${status}${reason}: ${title} ${instance}""#, r#""409: T urn:i""#),
        (r#"["${detail}", "${detail}!"]"#, r#"["say \"${title}\"\n","say \"${title}\"\n!"]"#),
        // `$${` stands for a literal `${`.
        (r#"["$${status}", "$$${a} $ {} $$", "$${${title}}"]"#, r#"["${status}","$${a} $ {} $$","${T}"]"#),
        // The names of members are never filled in, and their order stays.
        (r#"{"z": {}, "${a}\"": [], "b": [true, null, ""]}"#, r#"{"z":{},"${a}\"":[],"b":[true,null,""]}"#),
        ("[1.0, -7, 0.25, 18446744073709551615]", "[1,-7,0.25,18446744073709551615]"),
    ] {
        assert_eq!(
            rendered(&load(with_body(body).as_bytes()).unwrap(), &VALUES),
            expected
        );
    }
}

/// Envoy can pass the configuration as a protobuf `Struct`, which has only doubles and no order.
#[test]
fn a_struct_gives_integers_and_one_order_of_members() {
    let tree = serde_json::from_str(&with_body(r#"{"a": 1, "c": [-40001, 1.5]}"#)).unwrap();
    let mut bytes = properties::encode_struct(tree);
    // The encoder sorts members, and Envoy doesn't. Renaming "a" to "z" in the bytes puts them out
    // of order; its name follows a tag and a length.
    let name = bytes
        .windows(4)
        .position(|field| field == b"\x0a\x01a\x12")
        .unwrap()
        + 2;
    bytes[name] = b'z';
    assert_eq!(
        rendered(&load(&bytes).unwrap(), &VALUES),
        r#"{"c":[-40001,1.5],"z":1}"#
    );

    assert_nan_is_refused(bytes);
}

/// Unlike JSON, a `Struct` can hold NaN. This writes it over the number 1.5 in these bytes.
fn assert_nan_is_refused(mut bytes: Vec<u8>) {
    let number = bytes
        .windows(8)
        .position(|bits| bits == 1.5_f64.to_le_bytes())
        .unwrap();
    bytes[number..number + 8].copy_from_slice(&f64::NAN.to_le_bytes());
    let message = "rules[0].refusals.default.body.c[1]: got NaN, expected a finite number";
    assert_eq!(load(&bytes).unwrap_err().to_string(), message);
}

#[test]
#[rustfmt::skip]
fn a_body_may_reach_its_bounds() {
    let text = |part: &str, times| json!(part.repeat(times)).to_string();
    // The bounds are 4,096 bytes with the two quotes, 32 placeholders, and 16 levels.
    for body in [
        text("a", 4094),
        text("${title}", 32),
        "[".repeat(16) + &"]".repeat(16),
    ] {
        load(with_body(&body).as_bytes()).unwrap();
    }

    for (body, message) in [
        (text("a", 4095), "got 4097 bytes of JSON, expected at most 4096"),
        (text("${title}", 33), "got 33 placeholders, expected at most 32"),
    ] {
        assert_eq!(
            refusal(&with_body(&body)),
            format!("rules[0].refusals.default.body: {message}")
        );
    }
}

proptest! {
    #[test]
    fn a_body_is_json_with_the_values_whatever_they_hold(
        texts in prop::array::uniform3(r#"(["\\${}\x00-\x1f]|\$\{title\}|.){0,12}"#),
        literal in r#"(["\\{}\x00-\x1f]|[^$]){0,12}"#,
        reason in prop::option::of(any::<String>()),
        retry_after: Option<u64>,
    ) {
        let [title, detail, instance] = &texts;
        let body = json!([
            "${title}", "${reason}", "${retry_after}",
            {&literal: format!("{literal}${{detail}}${{reason}}{literal}${{instance}}")},
        ]);
        let config = load(with_body(&body.to_string()).as_bytes()).unwrap();
        let values = RefusalValues { title, detail, instance: Some(instance), reason: reason.as_deref(), retry_after, ..VALUES };
        let text = format!("{literal}{detail}{}{literal}{instance}", reason.as_deref().unwrap_or_default());
        let read: Value = serde_json::from_str(&rendered(&config, &values)).unwrap();
        prop_assert_eq!(read, json!([title, reason, retry_after, {&literal: text}]));
    }

    #[test]
    fn any_string_is_refused_or_gives_json(text in r#"(\$|\{|\}|\$\{|\$\{status\}|title|["\\é]){0,8}"#) {
        if let Ok(config) = load(with_body(&json!(text).to_string()).as_bytes()) {
            prop_assert!(serde_json::from_str::<Value>(&rendered(&config, &VALUES)).is_ok());
        }
    }
}

/// The refusals of the top level, and of the three rules.
fn levels(config: &Config) -> [&Refusals; 4] {
    [
        &config.refusals,
        &config.rules[0].refusals,
        &config.rules[1].refusals,
        &config.rules[2].refusals,
    ]
}

#[test]
fn the_nearest_level_gives_the_status_and_the_format() {
    assert_the_statuses_of_each_level();
    assert_the_body_of_each_level();
}

fn assert_the_statuses_of_each_level() {
    // The top level sets the statuses of mismatch, in flight and failed, and `defaults` changes in
    // flight to 503. Of the rules, only the second sets statuses: 412 and 200.
    let config = good("refusals_at_each_level");

    // The rows are `levels`, and the columns are these four statuses.
    let statuses = |Refusals { statuses, .. }: &Refusals| {
        [
            statuses.mismatch,
            statuses.in_flight,
            statuses.failed,
            statuses.response_not_kept,
        ]
    };
    let expected = [
        [400, 429, 500, 409], // top level
        [400, 503, 500, 409], // first rule
        [412, 503, 500, 200], // second rule
        [400, 503, 500, 409], // third rule
    ];
    assert_eq!(levels(&config).map(statuses), expected);
}

fn assert_the_body_of_each_level() {
    let config = good("refusals_at_each_level");

    // Each body names the level and the kind for which the case sets it. The rows are `levels`,
    // and the columns are these four kinds.
    let bodies = |refusals: &Refusals| {
        let body = |kind| {
            serde_json::from_slice::<String>(&refusals.format(kind).unwrap().render(&VALUES))
                .unwrap()
        };
        ["in-flight", "mismatch", "failed", "misconfigured"].map(body)
    };
    #[rustfmt::skip]
    let expected = [
        ["top in flight", "top default", "top default", "top default"],
        ["top in flight", "defaults mismatch", "defaults failed", "top default"],
        ["top in flight", "defaults mismatch", "rule failed", "top default"],
        ["rule default"; 4],
    ];
    assert_eq!(levels(&config).map(bodies), expected);
}

#[test]
fn a_format_has_its_own_content_type_or_that_of_json() {
    let config = good("refusals_at_each_level");

    // Only the top level's format for in flight names a content type.
    let types =
        ["in-flight", "failed"].map(|kind| &config.refusals.format(kind).unwrap().content_type);
    assert_eq!(
        types,
        [
            "application/vnd.api+json; charset=utf-8",
            "application/json"
        ]
    );
}

#[test]
fn every_refusal_with_a_status_can_have_a_format() {
    let settings = idempotency::config::settings();
    // The names of a setting's members.
    let names = |name| {
        let setting = settings
            .iter()
            .find(|setting| setting.name == name)
            .unwrap();
        setting
            .kind
            .settings()
            .iter()
            .map(|member| member.name)
            .collect::<Vec<_>>()
    };

    assert_eq!(
        names("refusals"),
        [vec!["default"], names("statuses"), vec!["misconfigured"]].concat()
    );
}

#[test]
fn only_a_listed_origin_is_allowed() {
    // The first rule lists `HTTPS://Shop.example:443`, `https://*.example.com` and
    // `http://[::1]:3000`. The second has `*`.
    let config = good("cors");
    let [listed, any] = [0, 1].map(|index| config.rules[index].refusals.cors.as_ref().unwrap());
    assert_eq!((listed.credentials, any.credentials), (true, false));

    for origin in [
        "https://shop.example",
        "https://a.example.com",
        "https://a.B.example.com",
        "http://[::1]:3000",
    ] {
        assert!(listed.allows(origin.as_bytes()), "{origin}");
    }

    for origin in [
        "null",
        "http://shop.example",
        "https://shop.example:8443",
        "https://shop.example.other.test",
        "https://example.com",
        "https://.example.com",
        "https://notexample.com",
        "https://a.example.com:8443",
        "https://other.test/.example.com",
        "https://other.test,https://a.example.com",
        "http://[::1]",
    ] {
        assert!(
            !listed.allows(origin.as_bytes()) && any.allows(origin.as_bytes()),
            "{origin}"
        );
    }

    // Even `*` allows no origin that is empty, has a line break, or is too long.
    for origin in ["", "https://a\r\nb", &"a".repeat(301)] {
        assert!(!any.allows(origin.as_bytes()), "{origin}");
    }
}

#[test]
fn the_services_headers_arrive_in_lower_case() {
    // `defaults` sets `max_ttl: 7d`. The second rule names `X-Outcome` and `Stripe-Should-Retry`.
    let config = good("control");
    let max_ttl = Some(Duration::from_hours(168));
    let control = |header: &str, release_success| {
        Some(Control {
            header: header.to_owned(),
            release_success,
            max_ttl,
        })
    };

    assert_eq!(
        config.rules[0].control,
        control("x-idempotency-control", false)
    );
    assert_eq!(config.rules[1].control, control("x-outcome", true));

    let expected = NotProcessed {
        header: "stripe-should-retry".to_owned(),
        value: "true".to_owned(),
    };
    assert_eq!(config.rules[1].not_processed, Some(expected));
}

#[test]
fn an_object_that_only_a_rule_has_gets_its_built_in_defaults() {
    let config =
        load(with_rule(r#""control": {}, "cors": {"origins": ["*"]}"#).as_bytes()).unwrap();
    let expected = Control {
        header: "x-idempotency-control".to_owned(),
        release_success: false,
        max_ttl: None,
    };
    assert_eq!(config.rules[0].control, Some(expected));
    assert!(!config.rules[0].refusals.cors.as_ref().unwrap().credentials);
}

#[test]
fn control_headers_cors_formats_and_unlimited_bodies_are_off_by_default() {
    let rule = &good("minimal").rules[0];
    assert!(rule.control.is_none() && rule.not_processed.is_none() && rule.refusals.cors.is_none());
    assert!(rule.refusals.format("in-flight").is_none() && !rule.takes_any_size());
}

#[test]
fn a_rule_may_limit_what_defaults_leave_unlimited() {
    // `defaults` has "unlimited", and the second rule has 1000.
    let rules = good("any_size").rules;
    assert!(rules[0].takes_any_size() && !rules[1].takes_any_size());
    assert_eq!(rules[1].max_request_body_bytes, 1000);
}
