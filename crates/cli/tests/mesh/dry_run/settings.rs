//! The templates read the filter's settings as the filter does, on the cases of its own tests.
//!
//! The chart needs some of the filter's settings, such as timeouts and paths, so its templates
//! parse them a second time. `evaluate` runs one template on many inputs, and the filter's own
//! loader gives the expected values.

use std::fs;

use idempotency::config::{
    Config, KeyPart, MissingKey, Mode, PathMatcher, Rule, Unprotectable, load, parse_duration,
    parse_size,
};
use serde_json::{Value, json};
use testkit::config_cases;
use testkit::files::{files, project, read};

use super::helm::{CHART, assert_refused, output, render, tool};

/// Prints what the templates read in a configuration.
const READ_CONFIG: &str = r#"
{{- $root := dict "Values" (set (omit $.Values "inputs") "filter" .) "Release" $.Release "Chart" $.Chart }}
{{- $sizes := list }}
{{- range include "idempotency.rules" $root | fromJsonArray }}
  {{- $sizes = append $sizes (include "idempotency.bytes" .max_request_body_bytes | int64) }}
{{- end }}
{{- dict
  "sizes" $sizes
  "rules" (include "idempotency.coverageRules" $root | fromJsonArray)
  "longest" (include "idempotency.longestExecution" $root | int)
  "hasGrpc" (not (empty (include "idempotency.grpc" $root))) | toJson }}"#;

#[test]
fn durations_and_sizes_have_the_filters_values() {
    let texts = candidate_texts();
    // Only the texts that the filter accepts become cases.
    let mut durations = Vec::new();
    let mut sizes = Vec::new();
    for text in texts {
        durations.extend(parse_duration(&text).map(|duration| (text.clone(), duration.as_secs())));
        sizes.extend(parse_size(&text).map(|bytes| (text, bytes)));
    }

    for (name, mut cases) in [("seconds", durations), ("bytes", sizes)] {
        // Templates compute in doubles, which are exact up to 2^53. No setting comes near that.
        cases.retain(|(_, value)| *value < 1 << 53);
        // The lower bound shows that the search for texts still finds cases.
        assert!(cases.len() > 50);

        let inputs = cases.iter().map(|(text, _)| json!(text)).collect();
        for ((text, expected), got) in cases.iter().zip(evaluate(&call(name), inputs).unwrap()) {
            assert_eq!(got, *expected, "{text}");
        }
    }
}

/// Each quoted text in the filter's parsers and in their test cases, in three forms: as it is, and
/// as the unit of a whole and of a decimal number.
fn candidate_texts() -> Vec<String> {
    let sources = files("src/config/reader", "rs")
        .into_iter()
        .chain(files("tests/config", "txt"));
    let sources: String = sources.map(read).collect();
    sources
        .split('"')
        .flat_map(|text| {
            [
                text.to_owned(),
                format!("5 {text}"),
                format!("1.5{}", text.to_uppercase()),
            ]
        })
        .collect()
}

#[test]
fn an_unreadable_duration_or_size_is_an_error() {
    for (name, value) in [
        ("seconds", json!("1M")),
        ("seconds", json!("1h30")),
        ("seconds", json!(60)),
        ("bytes", json!("1,048,576")),
        ("bytes", json!(true)),
    ] {
        assert_refused(
            evaluate(&call(name), vec![value]).map(|read| json!(read).to_string()),
            "can't read the",
        );
    }
}

#[test]
fn pod_durations_use_go_syntax_and_an_unreadable_one_counts_as_short() {
    // Each drain time of a pod, and the seconds that the template must read.
    let cases = [
        ("1m30s", 90),
        ("'45.5s'", 45),
        ("1m0s500us", 60),
        ("0s", 0),
        // Without a unit it is unreadable, and counts as Istio's default.
        ("90", 5),
    ];
    let pods = cases.map(|(drain, _)| {
        let annotations = json!({"proxy.istio.io/config": format!("terminationDrainDuration: {drain}")});
        json!({"metadata": {"annotations": annotations}, "spec": {"terminationGracePeriodSeconds": 600}})
    });

    assert_eq!(
        evaluate(&call("istioDrain"), pods.into()).unwrap(),
        cases.map(|(_, seconds)| seconds)
    );
}

#[test]
fn rules_have_the_filters_values() {
    let mut inputs: Vec<Value> = config_cases::accepted()
        .filter_map(|case| serde_json::from_str(&case.input).ok())
        .filter(|input| !has_camel_case(input))
        .collect();
    // The lower bound shows that the filters above leave enough cases.
    assert!(inputs.len() > 30);

    // One more configuration has what those lack, such as `mode: false` and escapes in a path.
    inputs.push(json!({
        "store": {"shared_data": {}},
        "defaults": {"scope": [{"header": "x-account-id"}], "trust_route_retries": true, "key": {"from": [{"query": "id"}]}},
        "rules": [
            {"name": "off", "mode": false, "grpc": "protect", "header": "x-key", "match": {"path": {"exact": "/%7ea%2fb%40%22%25%34%31%20"}}},
            {"name": "own", "header": "x-key", "missing_key": "pass", "match": {"methods": ["post"]}},
            {"name": "empty", "trust_route_retries": false, "max_request_body_bytes": 0},
        ],
    }));

    for (input, got) in inputs
        .iter()
        .zip(evaluate(READ_CONFIG, inputs.clone()).unwrap())
    {
        assert_same_config(&got, &load(input.to_string().as_bytes()).unwrap());
    }
}

#[test]
fn a_name_in_camel_case_is_read_or_refused() {
    // In a rule it is refused, and under `protect` it is read.
    let rule = r#"{"filter": {"defaults": {"missingKey": "pass"}}}"#;
    assert_refused(render("istio-sidecar", rule), "missingKey");

    let root = json!({"Values": {"filter": {"protect": {"hashKeyEnv": "HASH_KEY"}}}});
    assert_eq!(
        evaluate(&call("protectVariables"), vec![root]).unwrap(),
        [json!(["HASH_KEY"])]
    );
}

/// YAML makes `false` of the unquoted `off`.
#[test]
fn grpc_routes_can_be_switched_off() {
    let values = "{ grpcRoutes: [ calls ], filter: { defaults: { grpc: protect, mode: off } } }";
    render("envoy-gateway", values).unwrap();
}

/// Whether the chart's schema refuses a name in a rule or in the defaults.
fn has_camel_case(config: &Value) -> bool {
    let rules = config["rules"].as_array().into_iter().flatten();
    rules
        .chain([&config["defaults"]])
        .filter_map(Value::as_object)
        .flat_map(|settings| settings.keys())
        .any(|name| name.contains(char::is_uppercase))
}

/// `got` is what [`READ_CONFIG`] has printed for this configuration.
fn assert_same_config(got: &Value, config: &Config) {
    let longest = config
        .active_rules()
        .filter_map(|rule| rule.execute_timeout())
        .max();
    let has_grpc = config.active_rules().any(|rule| rule.grpc_calls.is_some());
    assert_eq!(
        got["longest"],
        longest.map_or(0, |timeout| timeout.as_secs().max(1)),
        "{got}"
    );
    assert_eq!(got["hasGrpc"], has_grpc, "{got}");

    for (number, rule) in config.rules.iter().enumerate() {
        let held_bytes = if rule.takes_any_size() {
            0
        } else {
            rule.max_request_body_bytes
        };
        assert_eq!(got["sizes"][number], held_bytes, "{got}");
        assert_same_rule(&got["rules"][number], rule);
    }
}

fn assert_same_rule(got: &Value, rule: &Rule) {
    assert_eq!(got["mode"] == "off", rule.mode == Mode::Off, "{got}");
    assert_eq!(
        got["mode"] == "enforce",
        rule.mode == Mode::Enforce,
        "{got}"
    );
    assert_eq!(got["methods"], json!(rule.matcher.methods), "{got}");
    assert_eq!(
        got["trustsRetries"] == true,
        rule.trust_route_retries,
        "{got}"
    );
    assert_eq!(got["passesGrpc"], rule.grpc == Unprotectable::Pass, "{got}");
    assert_eq!(
        got["passesUpgrade"],
        rule.upgrade == Unprotectable::Pass,
        "{got}"
    );

    match &rule.matcher.path {
        PathMatcher::Any => assert_eq!(got["path"], json!({})),
        PathMatcher::Exact(path) => assert_eq!(got["path"], json!({"exact": path})),
        PathMatcher::Prefix(path) => assert_eq!(got["path"], json!({"prefix": path})),
        PathMatcher::Regex(_) => assert!(got["path"]["regex"].is_string(), "{got}"),
    }

    assert_same_key_headers(got, rule);
}

/// The templates list the headers that can hold the key. A request without them passes only if the
/// rule lets it, and the key has no other source.
fn assert_same_key_headers(got: &Value, rule: &Rule) {
    let mut headers = Vec::new();
    let mut passes = rule.missing_key == MissingKey::Pass;
    for part in rule.key_from.iter().flat_map(|source| &source.0) {
        let KeyPart::Header(name) = part else {
            passes = false;
            continue;
        };
        if !headers.contains(&name) {
            headers.push(name);
        }
    }
    if rule.key_from.is_empty() {
        headers.push(&rule.header);
    }
    assert_eq!(
        got["keyHeaders"].to_string().to_lowercase(),
        json!(headers).to_string(),
        "{got}"
    );
    assert_eq!(got["passesWithoutHeader"], passes, "{got}");
}

/// A template that calls the chart's definition of this name.
fn call(name: &str) -> String {
    format!(r#"{{{{ include "idempotency.{name}" . }}}}"#)
}

/// Runs a template that prints JSON on each input, with the chart's definitions, in one call of
/// Helm.
fn evaluate(template: &str, inputs: Vec<Value>) -> Result<Vec<Value>, String> {
    let chart = tempfile::tempdir().unwrap();
    let templates = chart.path().join("templates");
    fs::create_dir(&templates).unwrap();
    for name in ["Chart.yaml", "values.yaml"] {
        fs::copy(project(CHART).join(name), chart.path().join(name)).unwrap();
    }

    // The temporary chart has only the definitions, and a template that prints one result a line.
    let definitions: String = files(project(CHART).join("templates"), "tpl")
        .iter()
        .map(read)
        .collect();
    let results = [
        "results:\n{{- range .Values.inputs }}\n{{ `- ` }}",
        template,
        "\n{{- end }}",
    ];
    fs::write(templates.join("_all.tpl"), definitions).unwrap();
    fs::write(templates.join("results.yaml"), results.concat()).unwrap();

    let count = inputs.len();
    let mut helm = tool("helm");
    helm.args(["template", "--values", "-"])
        .arg(chart.path())
        .env("KUBECONFIG", "/dev/null");
    let printed = output(
        &mut helm,
        &json!({"inputs": Value::Array(inputs)}).to_string(),
    )?;

    let lines = printed.lines().filter_map(|line| line.strip_prefix("- "));
    let results: Vec<Value> = lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(results.len(), count, "{printed}");
    Ok(results)
}
