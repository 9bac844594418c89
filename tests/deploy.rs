//! Validates the mesh resources, the compose file, the systemd unit and every plugin configuration.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, missing_docs)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use idempotency::config;
use serde_json::{Value, json};
use testkit::configuration;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

fn documents_of(path: &Path) -> Vec<Value> {
    serde_saphyr::from_multiple(&read(path)).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// The YAML files of these folders, subfolders not included.
fn yaml_files(folders: &[&str]) -> Vec<PathBuf> {
    let mut files = vec![];
    for folder in folders {
        for entry in std::fs::read_dir(root().join(folder)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "yaml") {
                files.push(path.strip_prefix(root()).unwrap().to_owned());
            }
        }
    }
    files.sort();
    files
}

/// `UPDATE_CONFIGURATIONS=1 cargo test --test deploy` writes them anew from crates/envoy-config.
#[test]
fn the_shipped_configurations_are_those_of_their_parts() {
    for (path, text) in configuration::shipped().unwrap() {
        if std::env::var_os("UPDATE_CONFIGURATIONS").is_some() {
            std::fs::write(root().join(path), &text).unwrap();
        }
        assert!(
            read(path) == text,
            "{path} is not what its templates make: UPDATE_CONFIGURATIONS=1 writes it anew"
        );
    }
}

/// The link's gRPC framing module is embedded as unreadable base64.
#[test]
fn the_framing_of_the_link_is_its_source() {
    let module = wat::parse_file(root().join("crates/envoy-config/parts/framing.wat")).unwrap();
    let text = BASE64_STANDARD.encode(module);
    assert_eq!(configuration::framing(), text, "parts/framing.base64");
}

struct Validator {
    schemas: boon::Schemas,
    index: boon::SchemaIndex,
}

fn validator(path: &str) -> Validator {
    let mut schema: Value = serde_json::from_str(&read(path)).unwrap();
    // One schema has an unknown dialect URL.
    schema.as_object_mut().unwrap().remove("$schema");
    let mut compiler = boon::Compiler::new();
    compiler.add_resource("schema.json", schema).unwrap();
    let mut schemas = boon::Schemas::new();
    let index = compiler.compile("schema.json", &mut schemas).unwrap_or_else(|e| panic!("{path}: {e:#}"));
    Validator { schemas, index }
}

fn mistakes(validator: &Validator, document: &Value) -> Vec<String> {
    match validator.schemas.validate(document, validator.index) {
        Ok(()) => Vec::new(),
        Err(error) => vec![format!("{error:#}")],
    }
}

const MESHES: [&str; 2] = ["istio", "envoy-gateway"];

/// The mesh's files, except the patch of the gateway's Deployment.
fn resource_files(mesh: &str) -> Vec<PathBuf> {
    let mut files = yaml_files(&[&format!("envoy/{mesh}")]);
    files.retain(|path| !path.ends_with("gateway-drain.yaml"));
    files
}

#[test]
fn mesh_resources_match_their_schemas() {
    let mut kinds = BTreeSet::new();
    for mesh in MESHES {
        for path in resource_files(mesh) {
            for document in documents_of(&path) {
                let kind = document["kind"].as_str().unwrap();
                let validator = validator(&format!("tests/schemas/{mesh}/{kind}.json"));
                assert_eq!(
                    mistakes(&validator, &document),
                    Vec::<String>::new(),
                    "{}: {kind}",
                    path.display()
                );
                // The schemas reject unknown fields and wrong types.
                let mut misspelt = document.clone();
                misspelt["spec"]["tragetRefs"] = json!([]);
                assert!(!mistakes(&validator, &misspelt).is_empty(), "{kind} takes a misspelt field");
                let fields = document["spec"].as_object().unwrap();
                for name in fields.keys() {
                    let mut mistyped = document.clone();
                    mistyped["spec"][name] = json!(7.5);
                    assert!(!mistakes(&validator, &mistyped).is_empty(), "{kind} takes a fraction as {name}");
                }
                kinds.insert(kind.to_owned());
            }
        }
    }
    let expected = [
        "ClientTrafficPolicy",
        "EnvoyExtensionPolicy",
        "EnvoyFilter",
        "EnvoyPatchPolicy",
        "EnvoyProxy",
        "TrafficExtension",
        "VirtualService",
        "WasmPlugin",
    ];
    assert_eq!(kinds, expected.map(str::to_owned).into());
}

/// What a cluster refuses beside its schemas: the validation rules of Envoy Gateway's `EnvoyExtensionPolicySpec`, `EnvoyPatchPolicySpec`,
/// `ExtensionBackend`, `WasmCodeSource` and `DynamicModuleSource` (api/v1alpha1 of envoyproxy/gateway), and that a policy stands where its target does.
fn gateway_refuses(document: &Value) -> Option<&'static str> {
    let spec = &document["spec"];
    let targets: Vec<&Value> =
        spec["targetRefs"].as_array().into_iter().flatten().chain(spec.get("targetRef")).collect();
    let has = |value: &Value, name: &str| value.get(name).is_some();
    if document["kind"] == "EnvoyProxy" {
        let mut sources =
            spec["dynamicModules"].as_array().into_iter().flatten().map(|module| &module["source"]);
        let is_right = |source: &Value| {
            let is_remote = source["type"] == "Remote";
            has(source, "remote") == is_remote && has(source, "local") != is_remote
        };
        return (!sources.all(is_right)).then_some("the dynamic module's type and its source");
    }
    if has(spec, "targetRef") == has(spec, "targetRefs") {
        return Some("either targetRef or targetRefs must be used");
    }
    if targets.iter().any(|target| target["group"] != "gateway.networking.k8s.io" || has(target, "namespace"))
    {
        return Some("the target's group");
    }
    let kinds = ["Gateway", "HTTPRoute", "GRPCRoute", "UDPRoute", "TCPRoute", "TLSRoute"];
    if targets.iter().any(|target| !kinds.contains(&target["kind"].as_str().unwrap_or_default())) {
        return Some("the target's kind");
    }
    let mut aliases = BTreeSet::new();
    for backend in spec["backends"].as_array().into_iter().flatten() {
        if !aliases.insert(backend["name"].as_str()) {
            return Some("the backends' names must be unique");
        }
        let target = &backend["backendRef"];
        if target.get("kind").is_none_or(|kind| kind == "Service") && !has(target, "port") {
            return Some("a reference to a Service must have a port");
        }
    }
    let code = spec["wasm"].as_array().into_iter().flatten().map(|wasm| &wasm["code"]);
    let is_right = |code: &Value| match code["type"].as_str() {
        Some("Image") => has(code, "image") && !has(code, "http"),
        Some("HTTP") => has(code, "http") && !has(code, "image"),
        _ => false,
    };
    (!code.into_iter().all(is_right)).then_some("the code's type and its source")
}

#[test]
fn gateway_resources_pass_the_rules_beside_the_schemas() {
    let mut policies = 0;
    for path in yaml_files(&["envoy/envoy-gateway"]) {
        for document in documents_of(&path) {
            assert_eq!(gateway_refuses(&document), None, "{}", path.display());
            if document["kind"] == "EnvoyExtensionPolicy" {
                policies += 1;
                let changed = |pointer: &str, value: Value| {
                    let mut changed = document.clone();
                    *changed.pointer_mut(pointer).unwrap() = value;
                    gateway_refuses(&changed)
                };
                assert!(changed("/spec/targetRefs/0/kind", json!("Service")).is_some());
                assert!(changed("/spec/targetRefs/0/group", json!("apps")).is_some());
                if let Some(backend) = document.pointer("/spec/backends/0") {
                    assert!(changed("/spec/backends", json!([backend, backend])).is_some());
                    assert!(changed("/spec/backends/0/backendRef", json!({"name": "webdis"})).is_some());
                }
                if document["spec"].get("wasm").is_some() {
                    assert!(changed("/spec/wasm/0/code/type", json!("HTTP")).is_some());
                }
            }
        }
    }
    assert_eq!(policies, 4);
}

/// Collects plugin configurations from JSON strings and from mesh YAML.
fn plugin_configurations(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::String(text) if text.trim_start().starts_with('{') => found.push(text.clone()),
        Value::Array(items) => items.iter().for_each(|item| plugin_configurations(item, found)),
        Value::Object(fields) => {
            for (name, field) in fields {
                match name.as_str() {
                    "pluginConfig" => found.push(field.to_string()),
                    "config" if field["rules"].is_array() => found.push(field.to_string()),
                    _ => plugin_configurations(field, found),
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[test]
fn every_plugin_configuration_that_is_shipped_loads() {
    let files = yaml_files(&["envoy", "envoy/ecds", "envoy/istio", "envoy/envoy-gateway", "deploy"]);
    let mut count = 0;
    for path in files {
        let mut found = vec![];
        documents_of(&path).iter().for_each(|document| plugin_configurations(document, &mut found));
        for text in found.iter().filter(|text| !config::is_body_reader(text.as_bytes())) {
            let loaded = config::load(text.as_bytes());
            assert!(loaded.is_ok(), "{}: {}", path.display(), loaded.unwrap_err());
            count += 1;
        }
    }
    assert!(count >= 12, "only {count} were found");
}

/// A sidecar may generate a 503 or 408 for a request that ran, so neither may be released or stored. A rollout may cut a request off.
#[test]
fn meshes_take_no_503_no_408_and_no_expired_lease_for_not_processed() {
    for path in MESHES.into_iter().flat_map(resource_files) {
        let mut found = vec![];
        documents_of(&path).iter().for_each(|document| plugin_configurations(document, &mut found));
        let with_rules = found.iter().filter(|text| text.contains("rules"));
        assert_eq!(with_rules.clone().count(), 1, "{}", path.display());
        for text in with_rules {
            let defaults = &serde_json::from_str::<Value>(text).unwrap()["defaults"];
            assert_eq!(defaults["on_abandoned"], "retain", "{}", path.display());
            let released = defaults["release_statuses"].as_array().unwrap();
            let replayed = defaults["replay_statuses"].as_array().unwrap();
            for status in [408, 503] {
                assert!(
                    !released.contains(&json!(status)) && !replayed.contains(&json!(status)),
                    "{}",
                    path.display()
                );
            }
            assert!(
                !replayed.contains(&json!("4xx")) && !replayed.contains(&json!("5xx")),
                "{}",
                path.display()
            );
        }
    }
}

#[test]
fn the_compose_file_is_of_the_specification_and_what_it_mounts_exists() {
    let compose = documents_of(Path::new("deploy/compose.yaml")).remove(0);
    let validator = validator("tests/schemas/compose-spec.json");
    assert_eq!(mistakes(&validator, &compose), Vec::<String>::new());
    let mut misspelt = compose.clone();
    misspelt["services"]["envoy"]["volume"] = json!([]);
    assert!(!mistakes(&validator, &misspelt).is_empty());

    let version = read(".envoy-version");
    let services = compose["services"].as_object().unwrap();
    assert_eq!(services["envoy"]["image"], format!("envoyproxy/envoy:v{}", version.trim()));
    let mut mounted = BTreeSet::new();
    for (name, service) in services {
        for volume in service["volumes"].as_array().into_iter().flatten() {
            let (source, target) = volume.as_str().unwrap().split_once(':').unwrap();
            let Some(file) = source
                .strip_prefix("./")
                .map(|file| format!("deploy/{file}"))
                .or_else(|| source.strip_prefix("../").map(str::to_owned))
            else {
                assert!(compose["volumes"][source].is_object(), "{name}: no volume {source}");
                continue;
            };
            mounted.insert(file.clone());
            // The Makefile builds this file, so it is not checked in.
            let is_built =
                file == "dist/idempotency.wasm" && read("Makefile").contains("dist/idempotency.wasm");
            assert!(is_built || root().join(&file).is_file(), "{name}: no file {file}");
            assert!(target.ends_with(":ro"), "{name}: {volume} can be written");
        }
        for other in service["depends_on"].as_object().into_iter().flatten() {
            assert!(services.contains_key(other.0), "{name}: no service {}", other.0);
        }
    }
    let expected = ["deploy/envoy.yaml", "deploy/payments.py", "dist/idempotency.wasm"];
    assert_eq!(mounted, expected.map(str::to_owned).into());
    // The configuration finds the services by their names, and the module below the folder that it is mounted in.
    let envoy = read("deploy/envoy.yaml");
    for name in
        ["address: payments,", "address: redis,", "filename: dist/idempotency.wasm", "port_value: 10000"]
    {
        assert!(envoy.contains(name), "{name}");
    }
    assert_eq!(services["envoy"]["working_dir"], "/etc/envoy");
    // An evicted record would run again.
    assert!(services["redis"]["command"].as_array().unwrap().contains(&json!("noeviction")));
}

/// `key=value` lines by section.
fn unit_lines(text: &str) -> Vec<(String, String, String)> {
    let (mut section, mut lines) = (String::new(), vec![]);
    for line in text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            name.clone_into(&mut section);
            continue;
        }
        let (key, value) = line.split_once('=').unwrap_or_else(|| panic!("no assignment: {line}"));
        assert!(key.chars().all(|c| c.is_ascii_alphanumeric()) && !section.is_empty(), "{line}");
        lines.push((section.clone(), key.to_owned(), value.to_owned()));
    }
    lines
}

#[test]
fn the_systemd_unit_is_valid_and_hardened() {
    let text = read("deploy/envoy-idempotency.service");
    let lines = unit_lines(&text);
    let service = |key: &str| -> Vec<&str> {
        lines.iter().filter(|line| line.0 == "Service" && line.1 == key).map(|line| line.2.as_str()).collect()
    };
    assert_eq!(
        lines.iter().map(|line| line.0.as_str()).collect::<BTreeSet<_>>(),
        ["Install", "Service", "Unit"].into()
    );
    for (key, value) in [
        ("DynamicUser", "yes"),
        ("NoNewPrivileges", "yes"),
        ("ProtectSystem", "strict"),
        ("CapabilityBoundingSet", ""),
        ("SystemCallFilter", "@system-service"),
        // This option would prevent V8 from compiling the filter.
        ("MemoryDenyWriteExecute", "no"),
    ] {
        assert_eq!(service(key), [value], "{key}");
    }
    // A bad configuration never replaces a running one, and a misspelt field is an error.
    assert!(service("ExecStartPre")[0].contains("--mode validate"));
    assert!(service("ExecStart")[0].contains("--reject-unknown-dynamic-fields"));
    assert!(service("ExecStop")[0].contains("/drain_listeners?inboundonly"));

    let Ok(version) = Command::new("systemd-analyze").arg("--version").output() else {
        println!("NOT CHECKED: systemd-analyze is missing, so it has not verified the systemd unit");
        return;
    };
    assert!(version.status.success());
    // systemd checks the binaries, and Envoy may be elsewhere here.
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("envoy-idempotency.service");
    let verify = |text: &str| {
        let text = text.replace("/usr/bin/envoy", "/bin/sh").replace("/usr/bin/curl", "/bin/sh");
        std::fs::write(&copy, text).unwrap();
        let output =
            Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&copy).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(verify(&text), (true, String::new()));
    let (_, complaint) = verify(&text.replace("ProtectSystem=strict", "ProtectSystme=strict"));
    assert!(complaint.contains("ProtectSystme"), "{complaint}");
}
