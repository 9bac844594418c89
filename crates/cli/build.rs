//! Provides the Wasm module that the command embeds: the file in `IDEMPOTENCY_MODULE`, or else a
//! build of the filter.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs, io};

const TARGET: &str = "wasm32-wasip1";
const PROFILE: &str = "wasm";

/// What the module is made from, relative to the workspace.
const SOURCES: [&str; 6] = [
    "src",
    "dev/indirect-calls",
    "build.rs",
    "Cargo.toml",
    "Cargo.lock",
    ".cargo/config.toml",
];

/// Prefixes of the variables that are meant for the command's build. They would give another module
/// than `make build`.
const OUTER_BUILD: [&str; 10] = [
    "CARGO_BUILD_",
    "CARGO_CFG_",
    "CARGO_ENCODED_RUSTFLAGS",
    "CARGO_FEATURE_",
    "CARGO_INCREMENTAL",
    "CARGO_PROFILE_",
    "CARGO_TARGET_",
    "RUSTC_WORKSPACE_WRAPPER",
    "RUSTC_WRAPPER",
    "RUSTFLAGS",
];

fn main() -> ExitCode {
    match module() {
        Ok(module) => {
            println!("cargo::rustc-env=EMBEDDED_MODULE={}", module.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("cargo::error={error}");
            ExitCode::FAILURE
        }
    }
}

fn module() -> Result<PathBuf, String> {
    let workspace = from_cargo("CARGO_MANIFEST_DIR")?.join("../..");
    println!("cargo::rerun-if-env-changed=IDEMPOTENCY_MODULE");
    match env::var_os("IDEMPOTENCY_MODULE").filter(|file| !file.is_empty()) {
        Some(file) => given(workspace.join(file)),
        None => build(&workspace),
    }
}

fn given(file: PathBuf) -> Result<PathBuf, String> {
    println!("cargo::rerun-if-changed={}", file.display());
    match fs::read(&file) {
        Ok(bytes) if bytes.starts_with(b"\0asm") => Ok(file),
        Ok(_) => Err(format!(
            "IDEMPOTENCY_MODULE: {} is not a Wasm module",
            file.display()
        )),
        Err(error) => Err(format!("IDEMPOTENCY_MODULE: {}: {error}", file.display())),
    }
}

fn build(workspace: &Path) -> Result<PathBuf, String> {
    for source in SOURCES {
        println!(
            "cargo::rerun-if-changed={}",
            workspace.join(source).display()
        );
    }
    check_target()?;
    // The outer Cargo holds the lock of its own folders until this script has ended.
    let folder = from_cargo("OUT_DIR")?.join("module");
    let built = folder.join(TARGET).join(PROFILE).join("idempotency.wasm");
    let rewritten = folder.join("idempotency.wasm");

    run(cargo(workspace, &folder)?
        .args(["build", "--profile", PROFILE, "--lib", "--locked"])
        .args(["--target", TARGET]))?;
    run(cargo(workspace, &folder)?
        .args(["run", "--package", "idempotency-indirect-calls", "--locked"])
        .args(["--target", "host-tuple", "--"])
        .args([&built, &rewritten]))?;

    Ok(rewritten)
}

/// Returns a Cargo that builds into `folder` as it does for `make build`.
fn cargo(workspace: &Path, folder: &Path) -> Result<Command, String> {
    let mut cargo = Command::new(from_cargo("CARGO")?);
    for (name, _) in env::vars_os() {
        if OUTER_BUILD
            .iter()
            .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
        {
            cargo.env_remove(name);
        }
    }

    cargo
        .env("CARGO_TARGET_DIR", folder)
        .env("CARGO_BUILD_BUILD_DIR", folder)
        // Cargo looks for .cargo/config.toml from here.
        .current_dir(workspace)
        .stdout(io::stderr());
    Ok(cargo)
}

fn run(cargo: &mut Command) -> Result<(), String> {
    let status = cargo.status().map_err(|error| format!("cargo: {error}"))?;
    if !status.success() {
        return Err(format!("the build of the Wasm module failed ({status})"));
    }

    Ok(())
}

fn check_target() -> Result<(), String> {
    let printed = Command::new(from_cargo("RUSTC")?)
        .args(["--print", "target-libdir", "--target", TARGET])
        .output()
        .map_err(|error| format!("rustc: {error}"))?;
    if Path::new(String::from_utf8_lossy(&printed.stdout).trim()).is_dir() {
        Ok(())
    } else {
        Err(format!(
            "the command contains a Wasm module: run `rustup target add {TARGET}`, then try again"
        ))
    }
}

fn from_cargo(name: &str) -> Result<PathBuf, String> {
    env::var_os(name)
        .map(PathBuf::from)
        .ok_or_else(|| format!("{name} is not set: build with Cargo"))
}
