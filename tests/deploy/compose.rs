//! `deploy/compose.yaml` is valid, and fits the files that it mounts. No container starts here.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use testkit::documents_of;
use testkit::files::{project, read};

use crate::schema::{mistakes, validator};

/// Asserts that each volume is a named one, or a file of the repository that is mounted read-only.
/// Also asserts that each `depends_on` names a service. Returns the mounted files.
fn check_services(compose: &Value) -> BTreeSet<String> {
    let services = compose["services"].as_object().unwrap();
    let mut mounted = BTreeSet::new();
    for (name, service) in services {
        for volume in service["volumes"].as_array().into_iter().flatten() {
            let (source, target) = volume.as_str().unwrap().split_once(':').unwrap();
            // Paths are relative to `deploy/`.
            let Some(file) = source
                .strip_prefix("./")
                .map(|file| format!("deploy/{file}"))
                .or_else(|| source.strip_prefix("../").map(str::to_owned))
            else {
                assert!(
                    compose["volumes"][source].is_object(),
                    "{name}: no volume {source}"
                );
                continue;
            };
            mounted.insert(file.clone());
            // The Makefile builds this file, so it is not checked in.
            let is_built = file == "dist/idempotency.wasm"
                && read("Makefile").contains("dist/idempotency.wasm");
            assert!(
                is_built || project(&file).is_file(),
                "{name}: no file {file}"
            );
            assert!(target.ends_with(":ro"), "{name}: {volume} can be written");
        }

        // A service depends only on services of this file.
        for (other, _) in service["depends_on"].as_object().into_iter().flatten() {
            assert!(services.contains_key(other), "{name}: no service {other}");
        }
    }
    mounted
}

#[test]
fn the_compose_file_is_of_the_specification_and_what_it_mounts_exists() {
    let compose = documents_of("deploy/compose.yaml").remove(0);
    let validator = validator("tests/schemas/compose-spec.json");
    assert_eq!(mistakes(&validator, &compose), Vec::<String>::new());

    // The schema refuses a misspelt field, which shows that the check above can fail.
    let mut misspelt = compose.clone();
    misspelt["services"]["envoy"]["volume"] = json!([]);
    assert!(!mistakes(&validator, &misspelt).is_empty());

    let mounted = check_services(&compose);
    let expected = [
        "deploy/envoy.yaml",
        "deploy/payments.py",
        "dist/idempotency.wasm",
    ];
    assert_eq!(mounted, expected.map(str::to_owned).into());
}

#[test]
fn the_image_has_the_pinned_version_of_envoy() {
    let compose = documents_of("deploy/compose.yaml").remove(0);
    let version = read(".envoy-version");
    let services = compose["services"].as_object().unwrap();
    assert_eq!(
        services["envoy"]["image"],
        format!("envoyproxy/envoy:v{}", version.trim())
    );
}

#[test]
fn envoys_configuration_fits_the_services_and_the_mounted_module() {
    let compose = documents_of("deploy/compose.yaml").remove(0);
    let services = &compose["services"];

    // The configuration finds the services by their names, and the module below the folder that it
    // is mounted in.
    let envoy = read("deploy/envoy.yaml");
    for name in [
        "address: payments,",
        "address: redis,",
        "filename: dist/idempotency.wasm",
        "port_value: 10000",
    ] {
        assert!(envoy.contains(name), "{name}");
    }
    assert_eq!(services["envoy"]["working_dir"], "/etc/envoy");
}

#[test]
fn redis_evicts_no_record() {
    let compose = documents_of("deploy/compose.yaml").remove(0);
    let services = &compose["services"];

    // If Redis evicted a record, a retry of its payment would run again.
    assert!(
        services["redis"]["command"]
            .as_array()
            .unwrap()
            .contains(&json!("noeviction"))
    );
}
