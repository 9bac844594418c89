//! build.rs, which builds the Wasm module for the command, compiled alone and called as Cargo calls
//! it. The stand-in for Cargo builds nothing, and prints its arguments and its environment.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use testkit::files::project;
use testkit::process::run;

use super::stand_in;

/// The name of the compiled script, in the folder that is also its `OUT_DIR`.
const SCRIPT: &str = "build-script";

/// The steps share one compiled script.
#[test]
fn the_build_names_a_missing_target_and_keeps_its_own_flags_from_the_module() {
    let out = tempfile::tempdir().unwrap();
    let script = out.path().join(SCRIPT);
    run(Command::new("rustc")
        .args(["--edition", "2024", "-o"])
        .arg(&script)
        .arg(project("crates/cli/build.rs")));

    assert_a_missing_wasm_target_gets_advice(out.path());
    assert_a_given_module_must_be_a_module(out.path());
    let said = assert_no_outer_setting_is_passed_on(out.path());
    assert_the_modules_build_stays_in_out_dir(out.path(), &said);
}

fn assert_a_missing_wasm_target_gets_advice(out: &Path) {
    let (built, said) = call(
        out,
        &[("RUSTC", stand_in("rustc-without-targets").as_ref())],
    );
    let error = said
        .lines()
        .find(|line| line.starts_with("cargo::error="))
        .unwrap_or_default();
    assert!(
        !built && error.contains("`rustup target add wasm32-wasip1`"),
        "{error}"
    );
}

/// `IDEMPOTENCY_MODULE` names a finished module, which the script takes in place of a build.
fn assert_a_given_module_must_be_a_module(out: &Path) {
    for (file, expected) in [
        ("Cargo.toml", "is not a Wasm module"),
        ("absent.wasm", "No such file"),
    ] {
        let (built, said) = call(out, &[("IDEMPOTENCY_MODULE", file.as_ref())]);
        assert!(!built && said.contains(expected), "{file}");
    }
}

/// No setting of the command's build reaches the module's build. Returns what the script printed.
fn assert_no_outer_setting_is_passed_on(out: &Path) -> String {
    let outer = [
        "CARGO_BUILD_BUILD_DIR",
        "CARGO_ENCODED_RUSTFLAGS",
        "CARGO_PROFILE_RELEASE_LTO",
        "CARGO_TARGET_DIR",
        "RUSTC_WORKSPACE_WRAPPER",
        "RUSTFLAGS",
    ];
    let (built, said) = call(
        out,
        &outer.map(|name| (name, "of-the-outer-build".as_ref())),
    );
    assert!(built && !said.contains("of-the-outer-build"));
    said
}

/// The module's build runs in the workspace, writes to `OUT_DIR`, and is repeated if src/ changes.
fn assert_the_modules_build_stays_in_out_dir(out: &Path, said: &str) {
    let workspace = project("").canonicalize().unwrap();
    assert!(said.contains(&format!(
        "--locked --target wasm32-wasip1 in {}\n",
        workspace.display()
    )));
    assert!(said.contains("cargo run --package idempotency-indirect-calls "));
    assert!(said.contains(&format!(
        "EMBEDDED_MODULE={}/module/idempotency.wasm\n",
        out.display()
    )));
    assert!(said.contains(&format!("CARGO_TARGET_DIR={}/", out.display())));
    assert!(
        said.lines()
            .any(|line| line.starts_with("cargo::rerun-if-changed=") && line.ends_with("/src"))
    );
}

/// Runs the script with these variables, and returns whether it succeeded and what it printed.
fn call(out: &Path, variables: &[(&str, &OsStr)]) -> (bool, String) {
    let output = Command::new(out.join(SCRIPT))
        .env_remove("IDEMPOTENCY_MODULE")
        .env("OUT_DIR", out)
        .env("CARGO_MANIFEST_DIR", project("crates/cli"))
        .env("CARGO", stand_in("cargo"))
        .env("RUSTC", "rustc")
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}
