//! The JSON Schema that `idempotency schema` prints, and its Markdown tables, agree with the
//! filter's configuration loader.
//!
//! A setting's path looks like `["rules", "*", "scope"]`. The lower bounds on counts only make sure
//! that a loop has had work.

use std::collections::BTreeSet;

use idempotency::config::{Config, load, parse_duration};
use serde_json::{Map, Value, json};
use testkit::cli::run;
use testkit::config_cases;

fn schema() -> Value {
    run(&["schema"]).expect(0, "").json()
}

/// Returns a predicate that validates against the schema.
fn schema_validator() -> impl Fn(&Value) -> bool {
    let mut compiler = boon::Compiler::new();
    compiler.set_default_draft(boon::Draft::V2020_12);
    compiler.add_resource("plugin.json", schema()).unwrap();
    let mut schemas = boon::Schemas::new();
    let index = compiler.compile("plugin.json", &mut schemas).unwrap();
    move |document| schemas.validate(document, index).is_ok()
}

#[test]
fn the_schema_accepts_every_good_configuration() {
    let accepts = schema_validator();
    assert!(config_cases::accepted().count() > 20);
    for case in config_cases::accepted() {
        assert!(
            accepts(&serde_json::from_str(&case.input).unwrap()),
            "{}",
            case.name
        );
    }
}

#[test]
fn the_loader_and_the_schema_accept_camel_case() {
    let accepts = schema_validator();
    let camel = r#"{"store": {"sharedData": {}}, "rules": [{"name": "a", "scope": "shared"}]}"#;
    assert!(load(camel.as_bytes()).is_ok());
    assert!(accepts(&serde_json::from_str(camel).unwrap()));
}

/// Errors a schema cannot express: relations between settings, duration bounds, regular
/// expressions, items that differ only in case, and duplicate members.
const BEYOND_A_SCHEMA: &[&str] = &[
    "any_size_needs_body",
    "control_header_in_other_settings",
    "control_max_ttl_below_lock_ttl",
    "control_max_ttl_range",
    "cors_any_with_credentials",
    "defaults_do_not_fit_rule",
    "detached_body",
    "detached_room",
    "direct_without_timeout",
    "duplicate_member",
    "duplicate_rules",
    "event_streams_detached",
    "execute_else_without_execute_if",
    "execution_detached",
    "failed_ttl_below_lock_ttl",
    "fingerprint_body_both",
    "fingerprint_body_bytes",
    "fingerprint_headers",
    "fingerprint_pointer_within",
    "grpc_field_without_protect",
    "grpc_ok_released",
    "grpc_status_twice",
    "grpc_statuses_in_both",
    "grpc_without_body",
    "key_from_beside_header",
    "key_from_wildcard",
    "lock_ttl_above_default_ttls",
    "lock_ttl_below_store_timeout",
    "lock_ttl_below_store_timeout_in_defaults",
    "lock_ttl_fraction",
    "lock_ttl_overflow",
    "lock_ttl_short",
    "lock_ttl_zero",
    "match_hosts_twice",
    "match_path_regex",
    "match_path_regex_large",
    "match_path_regex_unbalanced",
    "not_before_without_uuid7",
    "protect_seal_with",
    "record_ttl_above",
    "record_ttl_below_lock_ttl",
    "record_ttl_long",
    "refusals_deep",
    "refusals_member_twice",
    "refusals_placeholder",
    "refusals_placeholder_open",
    "response_headers_in_both",
    "rule_name_twice",
    "scope_header_is_chosen_key_header",
    "scope_header_is_key_header",
    "scope_property_unstable",
    "scope_twice",
    "statuses_in_both",
    "statuses_in_both_by_default",
    "store_index_does_not_fit",
    "store_index_does_not_fit_default",
    "store_index_just_does_not_fit",
    "store_redis_min_replicas_without_url",
    "store_redis_service_beside_gateway",
    "store_redis_service_beside_url",
    "store_redis_timeout_above",
    "store_redis_timeout_below",
    "store_redis_url_beside_cluster",
    "store_redis_url_beside_urls",
    "store_redis_without_cluster",
    "store_timeout_above_default_lock_ttl",
    "store_timeout_above_default_wait_timeout",
    "uuid7_with_a_short_ttl",
    "wait_for_service",
    "wait_timeout_above",
    "wait_timeout_below",
    "wait_timeout_below_store_timeout",
];

#[test]
fn the_schema_refuses_every_bad_configuration_that_a_schema_can_refuse() {
    let accepts = schema_validator();
    let mut accepted = Vec::new();
    for case in config_cases::refused() {
        // A schema does not apply to invalid JSON.
        let Ok(document) = serde_json::from_str::<Value>(&case.input) else {
            continue;
        };
        if accepts(&document) {
            accepted.push(case.name.as_str());
        }
    }

    assert_eq!(accepted, BEYOND_A_SCHEMA);
}

/// Builds a configuration with `value` at a schema path, where `*` is the first item.
fn with(path: &[&str], value: Value) -> Value {
    let rule = json!({"name": "r", "scope": "shared"});
    let mut config = json!({"store": {"shared_data": {}}, "rules": [rule]});

    // Each setting of a store needs a store of its kind around it.
    if path.first() == Some(&"store") {
        config["store"] = if path.get(2) == Some(&"gateway") {
            json!({"redis": {"cluster": "c", "gateway": {"dialect": "upstash_resp2"}}})
        } else if path.get(2) == Some(&"min_replicas") {
            json!({"redis": {"url": "redis://127.0.0.1"}})
        } else if path.get(2) == Some(&"url") {
            json!({"redis": {}})
        } else if path.get(1) == Some(&"redis") {
            json!({"redis": {"cluster": "c"}})
        } else {
            json!({"shared_data": {}})
        };
    }

    // Follow the path, and create what is missing on the way.
    let mut at = &mut config;
    for (index, name) in path.iter().enumerate() {
        at = if *name == "*" {
            if !at.is_array() {
                *at = json!([{}]);
            }
            &mut at[0]
        } else {
            if !at.is_object() {
                *at = json!({});
            }
            &mut at[*name]
        };
        // These two objects have a required member.
        if *name == "cors" {
            *at = json!({"origins": ["https://shop.example"]});
        } else if path[..index].last() == Some(&"refusals") {
            *at = json!({"body": {}});
        }
    }

    if let (Value::Object(known), Value::Object(more)) = (&mut *at, &value) {
        known.extend(more.clone());
    } else {
        *at = value;
    }
    config
}

/// Returns the path and the message of each error of the loader.
fn refusals(config: &Value) -> Vec<(String, String)> {
    match load(config.to_string().as_bytes()) {
        Ok(_) => Vec::new(),
        Err(errors) => errors
            .0
            .into_iter()
            .map(|error| (error.path, error.message))
            .collect(),
    }
}

/// Every object of the schema with its path.
fn objects(schema: &Value) -> Vec<(Vec<&str>, &Map<String, Value>)> {
    let mut found = Vec::new();
    let mut open = vec![(Vec::new(), schema)];
    while let Some((path, node)) = open.pop() {
        for branch in node["anyOf"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|_| !path.is_empty())
        {
            open.push((path.clone(), branch));
        }

        if node["items"].is_object() {
            open.push(([&path[..], &["*"]].concat(), &node["items"]));
        }

        if let Some(properties) = node["properties"]
            .as_object()
            .filter(|_| node["type"] == "object")
        {
            open.extend(members(&path, properties));
            found.push((path, properties));
        }
    }
    found
}

/// The members of an object in snake case, each with its path.
fn members<'a>(
    path: &[&'a str],
    properties: &'a Map<String, Value>,
) -> Vec<(Vec<&'a str>, &'a Value)> {
    let members = properties
        .iter()
        .filter(|(name, _)| !name.contains(char::is_uppercase));
    members
        .map(|(name, value)| ([path, &[name]].concat(), value))
        .collect()
}

#[test]
fn the_schema_names_exactly_the_fields_that_the_loader_knows() {
    let schema = schema();
    let objects = objects(&schema);
    assert!(objects.len() > 12, "{}", objects.len());

    for (path, properties) in objects {
        // The loader's refusal of an unknown field lists those that it knows.
        let config = with(&path, json!({"quite_another_name": 1}));
        let refusals = refusals(&config);
        let known = refusals
            .iter()
            .find_map(|(error_path, message)| {
                message
                    .strip_prefix("unknown field, expected one of: ")
                    .filter(|_| error_path.ends_with("quite_another_name"))
            })
            .unwrap_or_else(|| panic!("{path:?}: {refusals:?}"));
        let known: BTreeSet<&str> = known.split(", ").collect();

        let described: BTreeSet<&str> = properties
            .keys()
            .map(String::as_str)
            .filter(|name| !name.contains(char::is_uppercase))
            .collect();
        assert_eq!(described, known, "{path:?}");

        // Each name with an underscore is also there in camel case.
        let camel = properties.len() - described.len();
        assert_eq!(
            camel,
            known.iter().filter(|name| name.contains('_')).count(),
            "{path:?}"
        );
    }
}

/// Returns the settings and their paths.
fn settings(schema: &Value) -> Vec<(Vec<&str>, &Value)> {
    objects(schema)
        .iter()
        .flat_map(|(path, properties)| members(path, properties))
        .collect()
}

/// Whether the loader rejects the value itself, rather than a combination.
fn is_refused(path: &[&str], value: Value) -> bool {
    let own = [
        "expected an integer from",
        "expected a status from",
        "expected a size in bytes from",
        "expected a number and a unit",
        "expected \"",
    ];
    let name = path.last().unwrap();
    refusals(&with(path, value))
        .iter()
        .any(|(error_path, message)| {
            error_path.ends_with(name) && own.iter().any(|own| message.contains(own))
        })
}

#[test]
fn the_schema_and_the_loader_have_the_same_bounds_and_enum_values() {
    let (mut integers, mut durations, mut choices) = (0, 0, 0);

    for (path, setting) in settings(&schema()) {
        if let (Some(least), Some(most)) =
            (setting["minimum"].as_u64(), setting["maximum"].as_u64())
        {
            integers += 1;
            assert_integer_bounds(&path, least, most);
        }

        // JSON Schema has no bounds for durations, so the schema has members of its own for them.
        if let (Some(least), Some(most)) =
            (setting["x-minimum"].as_str(), setting["x-maximum"].as_str())
        {
            durations += 1;
            assert_duration_bounds(&path, least, most);
        }

        if let Some(words) = setting["enum"]
            .as_array()
            .filter(|_| setting["type"] != "boolean")
        {
            choices += 1;
            assert_exactly_these_words(&path, words);
        }
    }

    assert!(
        integers > 25 && durations > 10 && choices > 15,
        "{integers} {durations} {choices}"
    );
}

/// The loader accepts an integer at its bounds, and refuses one just beyond them.
fn assert_integer_bounds(path: &[&str], least: u64, most: u64) {
    for (value, refused) in [
        (json!(least), false),
        (json!(most), false),
        (json!(most + 1), true),
        (json!(i128::from(least) as i64 - 1), true),
    ] {
        assert_eq!(is_refused(path, value.clone()), refused, "{path:?} {value}");
    }
}

/// The loader accepts a duration at its bounds, and refuses one that is 1 ms beyond them.
fn assert_duration_bounds(path: &[&str], least: &str, most: &str) {
    let millis = |text| parse_duration(text).unwrap().as_millis().cast_signed();
    let (below, above) = (millis(least) - 1, millis(most) + 1);
    for (value, refused) in [
        (least.to_owned(), false),
        (most.to_owned(), false),
        (format!("{below}ms"), true),
        (format!("{above}ms"), true),
    ] {
        assert_eq!(is_refused(path, json!(value)), refused, "{path:?} {value}");
    }
}

/// The loader accepts each of these words, and knows no other.
fn assert_exactly_these_words(path: &[&str], words: &[Value]) {
    for word in words {
        assert!(!is_refused(path, word.clone()), "{path:?} {word}");
    }

    // The loader's refusal of another word lists those that it knows, each in quotes.
    let listed = refusals(&with(path, json!("quite another word")));
    let words: BTreeSet<&str> = words.iter().filter_map(Value::as_str).collect();
    let (_, message) = listed
        .iter()
        .find(|(_, message)| message.contains("quite another word"))
        .unwrap();
    let expected = message.split("expected ").nth(1).unwrap();
    let known: BTreeSet<&str> = expected.split('"').skip(1).step_by(2).collect();
    assert_eq!(words, known, "{path:?}");
}

#[test]
fn a_default_that_is_written_out_changes_nothing() {
    let loaded = |config: &Value| -> Config {
        let mut config = load(config.to_string().as_bytes())
            .unwrap_or_else(|errors| panic!("{config}: {errors}"));
        config.warnings.clear();
        config
    };

    let mut count = 0;
    for (path, setting) in settings(&schema()) {
        let Some(default) = setting.get("default") else {
            continue;
        };

        // Load the object that holds the setting once without it, and once with its default.
        let (holder, name) = path.split_at(path.len() - 1);
        let without = loaded(&with(holder, json!({})));
        let written = loaded(&with(holder, json!({ name[0]: default })));
        assert_eq!(format!("{without:?}"), format!("{written:?}"), "{path:?}");
        count += 1;
    }

    assert!(count > 50, "{count}");
}

#[test]
fn the_markdown_has_seven_tables_with_a_row_for_each_setting() {
    let tables = run(&["schema", "--markdown"]).expect(0, "").out;
    let marks = tables
        .lines()
        .filter_map(|line| line.strip_prefix("<!-- settings: ")?.strip_suffix(" -->"));
    assert_eq!(
        marks.collect::<Vec<_>>(),
        [
            "top", "store", "rule", "match", "statuses", "refusals", "limits"
        ]
    );
    assert_eq!(tables.matches("<!-- end of settings -->\n").count(), 7);

    for (path, _) in settings(&schema()) {
        // The members of `refusals` share one table.
        if path.iter().rev().nth(1) != Some(&"refusals") {
            assert!(
                tables.contains(&format!("{}` | ", path.last().unwrap())),
                "{path:?}"
            );
        }
    }

    // Three samples: a row with a default and bounds, a required setting, and a header's row.
    for part in [
        "| `key.max_length` | integer | `255` | The longest key, decoded, in bytes. | 1 to 1024 |\n",
        "| `name` | string | **required** |",
        "| `proxy-*` | not kept | RFC 9110 section 11.7 |\n",
    ] {
        assert!(tables.contains(part), "{part}");
    }
}
