//! Builds the texts of plugin configurations and Kubernetes resources, for the tests of `validate`.

/// Replaces the first occurrence, which must exist.
#[track_caller]
pub fn edit(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "no {from:?} in {text}");
    text.replacen(from, to, 1)
}

pub const READER: &str = "{ role: body_reader }";
/// The configuration of a filter that has a reader.
pub const FILTER: &str = "{ body_from: reader, store: { shared_data: {} }, rules: [{ name: p, scope: [{ header: a }], on_abandoned: retain }] }";

/// A Kubernetes resource; `spec` has one member on each line.
pub fn resource(kind: &str, name: &str, spec: &str) -> String {
    let spec: String = spec.lines().map(|line| format!("  {line}\n")).collect();
    format!("---\nkind: {kind}\nmetadata: {{ name: {name}, namespace: shop }}\nspec:\n{spec}")
}

/// A `WasmPlugin` or a `TrafficExtension`.
pub fn plugin(kind: &str, name: &str, spec: &str, configuration: &str) -> String {
    let wasm = if kind == "WasmPlugin" {
        ""
    } else {
        "wasm:\n  "
    };
    let indent = if wasm.is_empty() { "" } else { "  " };
    resource(
        kind,
        name,
        &format!("{spec}\n{wasm}failStrategy: FAIL_RELOAD\n{indent}pluginConfig: {configuration}"),
    )
}

/// An `EnvoyExtensionPolicy` with these configurations.
pub fn policy(name: &str, configurations: &[&str]) -> String {
    let entries = configurations.iter().enumerate();
    let entries: String = entries
        .map(|(index, it)| format!("- {{ name: w{index}, failOpen: false, config: {it} }}\n"))
        .collect();
    resource(
        "EnvoyExtensionPolicy",
        name,
        &format!("targetRefs: [{{ kind: HTTPRoute, name: pay }}]\nwasm:\n{entries}"),
    )
}

/// Raises Envoy Gateway's buffer.
pub fn buffer() -> String {
    resource(
        "ClientTrafficPolicy",
        "c",
        "targetRefs: [{ kind: Gateway, name: eg }]\nconnection: { bufferLimit: 2Mi }\nhttp2: { initialStreamWindowSize: 2Mi }",
    )
}

pub fn with_redis(text: &str, cluster: &str, more: &str) -> String {
    edit(
        text,
        "shared_data: {}",
        &format!("redis: {{ cluster: \"{cluster}\", {more} }}"),
    )
}

/// The configuration of a filter that needs no body.
pub const HEAD_ONLY: &str = "{ store: { shared_data: {} }, rules: [{ name: p, scope: [{ header: a }], on_abandoned: retain, \
                             fingerprint: { body: false, headers: [content-digest] } }] }";

/// A `WasmPlugin` without findings.
pub fn wasm_plugin() -> String {
    plugin("WasmPlugin", "idempotency", "phase: STATS", HEAD_ONLY)
}

/// A `VirtualService` with unsafe retries on line 7.
pub fn retrying_routes(name: &str) -> String {
    let http = "http:\n- route: [{ destination: { host: pay } }]\n  retries: { attempts: 2, retryOn: 5xx }";
    resource("VirtualService", name, http)
}

/// A plugin configuration with values that YAML could read as other types.
pub const PLUGIN_JSON: &str = r#"{
  "store": { "shared_data": {} },
  "rules": [
    { "name": "no", "scope": [{ "header": "x-account-id" }], "namespace": "010", "trust_route_retries": true }
  ]
}
"#;

/// The same as [`PLUGIN_JSON`].
pub const PLUGIN_YAML: &str = "# Payments
store:
  shared_data:
rules:
  - name: no
    scope:
      - header: x-account-id
    namespace: 010
    trust_route_retries: yes
";

pub fn indented(text: &str) -> String {
    text.lines().map(|line| format!("    {line}\n")).collect()
}
