//! Release builds of the command, installed as users install them, protect a service.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod machine;

use std::fs;
use std::path::Path;
use std::process::Command;

use testkit::envoy::binary;
use testkit::files::project;
use testkit::process::run;

use crate::machine::Machine;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cargo_install_gives_a_command_that_protects_a_service() {
    let repository = project("").canonicalize().unwrap();
    let git = |arguments: &[&str]| run(Command::new("git").args(arguments).current_dir(&repository));
    assert_eq!(
        git(&["status", "--porcelain", "--untracked-files=no"]),
        "",
        "Cargo installs only what is committed"
    );
    let machine = Machine::new();
    run(Command::new("cargo")
        .args(["install", "--locked", "--git", &format!("file://{}", repository.display())])
        .args(["--rev", git(&["rev-parse", "HEAD"]).trim(), "idempotency-cli", "--root"])
        .arg(machine.path("home"))
        .current_dir(machine.path("empty"))
        .env_remove("IDEMPOTENCY_MODULE")
        .env_remove("CARGO_TARGET_DIR"));
    assert_works(&machine, &machine.path("home/bin/idempotency")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_of_the_release_protects_a_service() {
    let machine = Machine::new();
    assert_works(&machine, &machine.unpack(&project("dist")).join("idempotency")).await;
}

async fn assert_works(machine: &Machine, command: &Path) {
    machine.assert_protects(command, Some(binary())).await;
    let inside = Command::new(command).args(["module", "-"]).output().unwrap().stdout;
    assert!(inside == fs::read(project("dist/idempotency.wasm")).unwrap(), "not the module of `make build`");
}
