//! What `make dist` packs: the image layouts and the chart, taken apart by other tools; the bill of
//! materials; the licences.
//!
//! An image layout is OCI's folder format: `index.json` leads to a manifest, and that to a
//! configuration and layers. Each link is a descriptor with the digest and size of a file in
//! `blobs/`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use testkit::envoy::config::repository;
use testkit::process::run;
use testkit::scratch::Scratch;
use testkit::*;

fn script(name: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg(repository().join("scripts").join(name));
    command
}

/// Packs a release of the module under test into a new folder. `change` adds arguments for
/// `dist.py`.
fn packed(change: impl FnOnce(&mut Command)) -> tempfile::TempDir {
    packed_by("pack", change)
}

fn packed_by(action: &str, change: impl FnOnce(&mut Command)) -> tempfile::TempDir {
    let out = tempfile::tempdir().unwrap();
    let mut command = script("dist.py");
    command
        .arg(action)
        .arg("--wasm")
        .arg(Wasm::Dist.path())
        .arg("--out")
        .arg(out.path());
    change(&mut command);
    run(&mut command);
    out
}

/// Packs a release with stand-ins for the CLI of each machine, and for the CAs of its image.
pub(super) fn packed_with_commands<'a>(
    action: &str,
    machines: impl IntoIterator<Item = &'a str>,
) -> tempfile::TempDir {
    let inputs = Scratch::with_files(&[
        ("certifi/cacert.pem", "authorities"),
        ("certifi-1.dist-info/licenses/LICENSE", "MPL"),
    ]);
    for machine in machines {
        inputs.put(
            &format!("commands/idempotency-linux-{machine}"),
            &format!("\x7fELF {machine}"),
        );
    }
    packed_by(action, |command| {
        command
            .arg("--commands")
            .arg(inputs.path().join("commands"))
            .arg("--certifi")
            .arg(inputs.path());
    })
}

fn digest(data: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(data)))
}

fn json_of(data: &[u8]) -> Value {
    serde_json::from_slice(data).unwrap()
}

/// Reads a descriptor's blob and checks its digest and size.
fn blob(image: &Path, descriptor: &Value) -> Vec<u8> {
    let name = descriptor["digest"].as_str().unwrap();
    let data = std::fs::read(image.join("blobs").join(name.replace(':', "/"))).unwrap();
    assert_eq!(
        (digest(&data).as_str(), json!(data.len())),
        (name, descriptor["size"].clone())
    );
    data
}

/// Runs this module in Envoy.
async fn assert_protects_a_payment(module: PathBuf) {
    let service = FakeService::start().await;
    let envoy = Envoy::builder()
        .wasm(Wasm::File(module))
        .plugin(plugin_with(json!({})))
        .service_addr(service.addr())
        .start()
        .await;

    let key = unique_key();
    let request = Request::post("/pay").key(&key).body("amount=1");
    let first = ask(&envoy, Protocol::Http1, &request).await;
    let retry = ask(&envoy, Protocol::Http1, &request).await;
    assert_eq!(
        (first.status, retry.is_replay(), service.executions_of(&key)),
        (200, true, 1)
    );
}

/// Asserts that the layout has one manifest with one layer and nothing else, and returns the
/// manifest.
fn only_manifest(image: &Path) -> Value {
    let read = |name: &str| std::fs::read(image.join(name)).unwrap();
    assert_eq!(
        json_of(&read("oci-layout")),
        json!({"imageLayoutVersion": "1.0.0"})
    );

    // The index names one manifest, by the version.
    let index = json_of(&read("index.json"));
    assert_eq!(
        index["mediaType"],
        "application/vnd.oci.image.index.v1+json"
    );
    let [described] = index["manifests"].as_array().unwrap().as_slice() else {
        panic!("{index}")
    };
    assert_eq!(
        described["annotations"]["org.opencontainers.image.ref.name"],
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!(
        described["mediaType"],
        "application/vnd.oci.image.manifest.v1+json"
    );

    // A Wasm image of the variant "compat" is an ordinary container image with a single layer.
    let manifest = json_of(&blob(image, described));
    assert_eq!(manifest["mediaType"], described["mediaType"]);
    assert_eq!(
        manifest["annotations"]["module.wasm.image/variant"],
        "compat"
    );
    assert_eq!(
        manifest["config"]["mediaType"],
        "application/vnd.oci.image.config.v1+json"
    );
    let [layer] = manifest["layers"].as_array().unwrap().as_slice() else {
        panic!("{manifest}")
    };
    assert_eq!(
        layer["mediaType"],
        "application/vnd.oci.image.layer.v1.tar+gzip"
    );
    let blobs = std::fs::read_dir(image.join("blobs/sha256"))
        .unwrap()
        .count();
    assert_eq!(blobs, 3, "manifest, configuration, layer");
    manifest
}

#[tokio::test(flavor = "multi_thread")]
async fn the_image_holds_a_module_that_runs_and_nothing_else() {
    let out = packed(|_| ());
    let image = out.path().join("image");
    let manifest = only_manifest(&image);
    let layer = &manifest["layers"][0];

    // The layer has one file, and nothing that depends on who packed it, or when.
    let gzipped = blob(&image, layer);
    // The header has gzip's two magic bytes, the method deflate (8), no flags, and the time 0.
    assert_eq!(gzipped[..8], [0x1f, 0x8b, 8, 0, 0, 0, 0, 0]);
    let unpacked = tempfile::tempdir().unwrap();
    let at = |name: &str| unpacked.path().join(name);
    std::fs::write(at("layer.tar.gz"), &gzipped).unwrap();
    let shipped = std::fs::read(Wasm::Dist.path()).unwrap();
    assert_lists_only_the_module(&at("layer.tar.gz"), shipped.len());

    // The configuration names the digest of the unpacked layer.
    run(Command::new("gzip").args(["-dk"]).arg(at("layer.tar.gz")));
    let config = json_of(&blob(&image, &manifest["config"]));
    let tar = std::fs::read(at("layer.tar")).unwrap();
    assert_eq!(
        config["rootfs"],
        json!({"type": "layers", "diff_ids": [digest(&tar)]})
    );

    // That file is the module, and protects a payment in Envoy.
    run(Command::new("tar")
        .arg("-xf")
        .arg(at("layer.tar"))
        .arg("-C")
        .arg(unpacked.path()));
    assert!(std::fs::read(at("plugin.wasm")).unwrap() == shipped);

    assert_protects_a_payment(at("plugin.wasm")).await;
}

/// The archive has only `plugin.wasm` of this size, with root as its owner and the time 0.
fn assert_lists_only_the_module(archive: &Path, module_bytes: usize) {
    let listed = run(Command::new("tar")
        .args(["--numeric-owner", "--full-time", "-tvzf"])
        .arg(archive)
        .env("TZ", "UTC"));
    let listed: Vec<&str> = listed.split_whitespace().collect();
    let size = module_bytes.to_string();
    assert_eq!(
        listed,
        [
            "-rw-r--r--",
            "0/0",
            size.as_str(),
            "1970-01-01",
            "00:00:00",
            "plugin.wasm"
        ]
    );
}

#[test]
fn the_cli_image_has_both_architectures_and_the_chart_pins_both_images_by_digest() {
    assert_images_and_chart("pack", &[("aarch64", "arm64"), ("x86_64", "amd64")]);
}

#[test]
fn make_images_packs_only_the_chart_and_both_images_for_one_architecture() {
    let out = assert_images_and_chart("images", &[("x86_64", "amd64")]);
    let entries = std::fs::read_dir(&out)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let chart = format!("envoy-idempotency-{}.tgz", env!("CARGO_PKG_VERSION"));
    assert_eq!(
        BTreeSet::from_iter(entries),
        ["command-image".to_owned(), chart, "image".to_owned()].into()
    );
}

/// Runs this action of `dist.py` with a stand-in for each machine's command, and returns what it
/// has written. `machines` has each one's name for Linux and for OCI.
fn assert_images_and_chart(action: &str, machines: &[(&str, &str)]) -> tempfile::TempDir {
    let out = packed_with_commands(action, machines.iter().map(|(machine, _)| *machine));
    let scratch = tempfile::tempdir().unwrap();
    // The descriptor to which an image's `index.json` leads.
    let tagged = |image: &Path| {
        json_of(&std::fs::read(image.join("index.json")).unwrap())["manifests"][0].take()
    };
    let unpacked =
        |archive: &Path, name: &str| run(Command::new("tar").arg("-xzOf").arg(archive).arg(name));

    // The command's image has a manifest for each machine, with its executable and the CAs.
    let image = out.path().join("command-image");
    let index = json_of(&blob(&image, &tagged(&image)));
    assert_eq!(index["manifests"].as_array().unwrap().len(), machines.len());
    for (at, &(machine, architecture)) in machines.iter().enumerate() {
        let described = &index["manifests"][at];
        assert_eq!(
            described["platform"],
            json!({"architecture": architecture, "os": "linux"})
        );

        let manifest = json_of(&blob(&image, described));
        let config = json_of(&blob(&image, &manifest["config"]));
        assert_eq!(config["architecture"], architecture);
        assert_eq!(config["config"]["User"], "65532:65532");
        assert_eq!(config["config"]["Entrypoint"], json!(["/idempotency"]));

        let layer = scratch.path().join("layer.tar.gz");
        std::fs::write(&layer, blob(&image, &manifest["layers"][0])).unwrap();
        assert_eq!(
            unpacked(&layer, "idempotency"),
            format!("\x7fELF {machine}")
        );
        assert_eq!(
            unpacked(&layer, "etc/ssl/certs/ca-certificates.crt"),
            "authorities"
        );
        assert!(
            run(Command::new("tar")
                .arg("-tvzf")
                .arg(&layer)
                .arg("idempotency"))
            .starts_with("-rwxr-xr-x")
        );
    }

    // The chart's values pin both images.
    let chart = out.path().join(format!(
        "envoy-idempotency-{}.tgz",
        env!("CARGO_PKG_VERSION")
    ));
    let values: Value =
        serde_saphyr::from_str(&unpacked(&chart, "envoy-idempotency/values.yaml")).unwrap();
    assert_eq!(
        values["module"]["digest"],
        tagged(&out.path().join("image"))["digest"]
    );
    assert_eq!(values["store"]["digest"], tagged(&image)["digest"]);
    out
}

/// Every worker of every Envoy compiles the module. The limit catches accidents, such as debug
/// information.
#[test]
fn the_module_is_small() {
    let bytes = std::fs::metadata(Wasm::Dist.path()).unwrap().len();
    assert!(
        bytes <= 2 * 1024 * 1024,
        "the module has {bytes} B, which is over 2 MiB"
    );
}

#[test]
fn two_runs_give_the_same_bytes_and_every_file_is_in_the_sums() {
    let [one, two] = [packed(|_| ()), packed(|_| ())];
    let sums = std::fs::read_to_string(one.path().join("SHA256SUMS")).unwrap();
    assert_eq!(
        sums,
        std::fs::read_to_string(two.path().join("SHA256SUMS")).unwrap()
    );

    let check = |folder: &Path| {
        Command::new("sha256sum")
            .args(["--check", "--strict", "--quiet"])
            .arg("SHA256SUMS")
            .current_dir(folder)
            .output()
    };
    for out in [&one, &two] {
        assert!(check(out.path()).unwrap().status.success());
    }

    assert_sums_list_every_other_file(&sums, one.path());

    // The checksums detect a changed byte.
    let notes = one.path().join("RELEASE-NOTES.md");
    std::fs::write(&notes, std::fs::read_to_string(&notes).unwrap() + " ").unwrap();
    assert!(!check(one.path()).unwrap().status.success());
}

fn assert_sums_list_every_other_file(sums: &str, release: &Path) {
    let listed: BTreeSet<String> = sums
        .lines()
        .map(|line| line.split_once("  ").unwrap().1.to_owned())
        .collect();
    let found = run(Command::new("find")
        .args([
            ".",
            "-type",
            "f",
            "!",
            "-name",
            "SHA256SUMS",
            "-printf",
            "%P\\n",
        ])
        .current_dir(release));
    assert_eq!(listed, found.lines().map(str::to_owned).collect());
    for name in [
        "idempotency.wasm",
        "sbom.cdx.json",
        "examples/envoy/redis.yaml",
        "observability/alerts.yaml",
        "THIRD-PARTY-LICENSES.txt",
    ] {
        assert!(listed.contains(name), "{name}");
    }
}

#[test]
fn packing_accepts_a_runbook_url_and_includes_a_schema() {
    let schema = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(schema.path(), r#"{"type": "object"}"#).unwrap();
    let out = packed(|command| {
        command
            .args(["--runbooks", "https://ops.example/run/"])
            .arg("--schema")
            .arg(schema.path());
    });

    let alerts = std::fs::read_to_string(out.path().join("observability/alerts.yaml")).unwrap();
    let url = "https://ops.example/run/store-outage.md#idempotencystoreunreachable";
    assert!(alerts.contains(&format!("runbook_url: {url}\n")));
    assert!(!alerts.contains("runbook_url: docs/"));
    let shipped = std::fs::read(out.path().join("idempotency.schema.json")).unwrap();
    assert_eq!(json_of(&shipped), json!({"type": "object"}));
}

/// Lists a package's crates with `cargo tree`.
fn crates_in(package: &str, targets: &[&str]) -> BTreeSet<String> {
    let tree = run(Command::new("cargo")
        .args([
            "tree",
            "--locked",
            "--package",
            package,
            "--edges",
            "normal,no-proc-macro",
        ])
        .args(["--prefix", "none", "--format", "{p}"])
        .args(targets.iter().flat_map(|target| ["--target", target]))
        .current_dir(repository()));
    tree.lines()
        .filter_map(|line| line.split_once(" v"))
        .map(|(name, version)| format!("{name}@{}", version.split_whitespace().next().unwrap()))
        .filter(|each| !each.starts_with(&format!("{package}@")))
        .collect()
}

/// The bill's crates of a scope: `required` ones are linked, and `excluded` ones only run in the
/// compiler.
fn components_in_scope(bom: &Value, scope: &str) -> BTreeSet<String> {
    let all = bom["components"].as_array().unwrap().iter();
    all.filter(|each| each["scope"] == scope)
        .map(|each| {
            each["purl"]
                .as_str()
                .unwrap()
                .trim_start_matches("pkg:cargo/")
                .to_owned()
        })
        .collect()
}

#[test]
fn the_bill_of_materials_is_valid_and_names_every_crate_of_the_module() {
    let out = packed(|_| ());
    let path = out.path().join("sbom.cdx.json");
    let packages = testkit::provided::tool("cyclonedx");
    let check = |path: &Path| {
        script("check-sbom.py")
            .arg(path)
            .env("PYTHONPATH", &packages)
            .output()
            .unwrap()
    };

    let checked = check(&path);
    assert!(
        checked.status.success(),
        "{}",
        String::from_utf8_lossy(&checked.stderr)
    );
    let bom = json_of(&std::fs::read(&path).unwrap());

    // The check can fail.
    let mut broken = bom.clone();
    broken["components"][0]["scope"] = json!("needed");
    std::fs::write(out.path().join("broken.json"), broken.to_string()).unwrap();
    assert!(!check(&out.path().join("broken.json")).status.success());

    assert_has_the_modules_hash(&bom);
    assert_lists_the_crates_that_cargo_reports(&bom);
    assert_has_the_checksums_of_cargo_lock(&bom);
    assert_dependencies_name_only_listed_components(&bom);
}

fn assert_has_the_modules_hash(bom: &Value) {
    let module = std::fs::read(Wasm::Dist.path()).unwrap();
    let hash =
        json!([{"alg": "SHA-256", "content": digest(&module).trim_start_matches("sha256:")}]);
    assert_eq!(
        bom["metadata"]["component"]["components"][0]["hashes"],
        hash
    );
}

fn assert_lists_the_crates_that_cargo_reports(bom: &Value) {
    let linked = components_in_scope(bom, "required");
    assert!(linked.len() > 10, "{linked:?}");
    assert_eq!(linked, crates_in("envoy-idempotency", &["wasm32-wasip1"]));
    // Build-time crates are listed as excluded.
    assert!(
        components_in_scope(bom, "excluded")
            .iter()
            .any(|each| each.starts_with("serde_derive@"))
    );
}

fn assert_has_the_checksums_of_cargo_lock(bom: &Value) {
    let lock = std::fs::read_to_string(repository().join("Cargo.lock")).unwrap();
    for component in bom["components"].as_array().unwrap() {
        let checksum = component["hashes"][0]["content"].as_str().unwrap();
        let entry = format!(
            "name = {}\nversion = {}\n",
            component["name"], component["version"]
        );
        let (_, rest) = lock.split_once(&entry).unwrap_or_else(|| panic!("{entry}"));
        assert!(
            rest.split("\n\n").next().unwrap().contains(checksum),
            "{component}"
        );
    }
}

fn assert_dependencies_name_only_listed_components(bom: &Value) {
    let edges = bom["dependencies"].as_array().unwrap();
    let refs: Vec<&Value> = edges.iter().map(|each| &each["ref"]).collect();
    for edge in edges {
        assert!(
            edge["dependsOn"]
                .as_array()
                .unwrap()
                .iter()
                .all(|each| refs.contains(&each)),
            "{edge}"
        );
    }
}

#[test]
fn the_cli_has_a_separate_sbom() {
    let commands = tempfile::tempdir().unwrap();
    std::fs::write(commands.path().join("idempotency-linux-x86_64"), b"\x7fELF").unwrap();
    let out = packed(|command| {
        command.arg("--commands").arg(commands.path());
    });

    let bom = json_of(&std::fs::read(out.path().join("sbom-command.cdx.json")).unwrap());
    let targets = ["x86_64-unknown-linux-musl", "aarch64-unknown-linux-musl"];
    assert_eq!(
        components_in_scope(&bom, "required"),
        crates_in("idempotency-cli", &targets)
    );
    assert_eq!(
        bom["metadata"]["component"]["components"][0]["name"],
        "idempotency-linux-x86_64"
    );
    let licences = std::fs::read_to_string(out.path().join("THIRD-PARTY-LICENSES.txt")).unwrap();
    assert!(licences.contains("\nrustls ") && licences.contains("\nclap "));
}

#[test]
fn every_crate_of_the_module_is_under_an_allowed_licence_whose_text_is_shipped() {
    let out = packed(|_| ());
    let bom = json_of(&std::fs::read(out.path().join("sbom.cdx.json")).unwrap());
    let texts = std::fs::read_to_string(out.path().join("THIRD-PARTY-LICENSES.txt")).unwrap();

    let mut expressions = BTreeSet::new();
    for component in bom["components"].as_array().unwrap() {
        let text = |field: &str| component[field].as_str().unwrap();
        expressions.insert(component["licenses"][0]["expression"].as_str().unwrap());
        if component["scope"] == "required" {
            // Each crate appears in the list and above a licence text.
            let named = format!("{} {}", text("name"), text("version"));
            assert!(
                texts.contains(&format!("\n{named}: ")) && texts.contains(&format!("\n{named} (")),
                "{named}"
            );
        }
    }
    for expression in expressions {
        assert!(allowed(expression), "{expression}");
    }

    for phrase in [
        "Permission is hereby granted, free of charge",
        "TERMS AND CONDITIONS FOR USE, REPRODUCTION",
    ] {
        assert!(texts.contains(phrase), "{phrase}");
    }
}

/// Whether `dist.py` accepts this SPDX licence expression.
fn allowed(expression: &str) -> bool {
    script("dist.py")
        .args(["licence", expression])
        .output()
        .unwrap()
        .status
        .success()
}

#[test]
fn the_licence_check_tells_allowed_expressions_from_others() {
    for (expression, expected) in [
        ("MIT", true),
        ("MIT/Apache-2.0", true),
        ("GPL-3.0-only OR MIT", true),
        ("(GPL-3.0-only OR MIT) AND Unicode-3.0", true),
        ("Apache-2.0 WITH LLVM-exception", true),
        ("GPL-3.0-only", false),
        ("MIT AND GPL-3.0-only", false),
        ("MIT OR Apache-2.0 AND", false),
        ("GPL-3.0-only WITH Classpath-exception-2.0", false),
        ("", false),
    ] {
        assert_eq!(allowed(expression), expected, "{expression:?}");
    }
}
