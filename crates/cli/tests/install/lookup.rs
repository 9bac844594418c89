//! Which Envoy `run` starts.
//!
//! A stub for Envoy reports a version, and leaves a file `.started` beside itself if it is started.
//! func-e is a tool that installs Envoy. No registry has func-e, so it has a stub too.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::FakeService;
use testkit::cli::Cli;
use testkit::files::read;
use testkit::process::run;

use super::machine::Machine;
use super::stand_in;

fn link(program: &Path, at: &Path) {
    fs::create_dir_all(at.parent().unwrap()).unwrap();
    symlink(program, at).unwrap();
}

/// Puts a stand-in that reports `version` at `place`.
fn envoy(place: PathBuf, version: &str) -> PathBuf {
    link(&stand_in("envoy"), &place);
    fs::write(place.with_extension("version"), format!("{version}\n")).unwrap();
    place
}

/// Where func-e keeps the Envoy of this version.
fn in_func_e(machine: &Machine, version: &str) -> PathBuf {
    machine.path(&format!(
        "home/.local/share/func-e/envoy-versions/{version}/bin/envoy"
    ))
}

fn with_func_e() -> Machine {
    let machine = Machine::new();
    link(&stand_in("func-e"), &machine.path("bin/func-e"));
    machine
}

/// Installs the command as `pipx` and `uv tool` do: in the folder `tool`, with a link on `PATH`.
fn installed_as_a_tool(machine: &Machine) -> PathBuf {
    let (program, on_path) = (
        machine.path("tool/idempotency"),
        machine.path("bin/idempotency"),
    );
    fs::create_dir(machine.path("tool")).unwrap();
    // `cp` makes the copy. If this process wrote it, a child of another test could inherit the open
    // file, and Linux doesn't execute a file that is open for writing.
    run(Command::new("cp").arg(Cli::path()).arg(&program));
    link(&program, &on_path);
    on_path
}

/// The version of Envoy that the project is built for.
fn pinned() -> String {
    read(".envoy-version").trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_envoy_of_func_e_protects_a_service() {
    let machine = with_func_e();
    link(&testkit::envoy::binary(), &in_func_e(&machine, &pinned()));
    machine.assert_protects(Cli::path(), None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn envoy_comes_from_the_variable_the_cache_the_own_folder_the_path_or_func_e_in_this_order() {
    let (machine, service, pinned) = (with_func_e(), FakeService::start().await, pinned());
    let program = installed_as_a_tool(&machine);

    // In the order of the test's name. `PATH` may have an older version, and func-e has that of
    // `ENVOY_VERSION`.
    let places = [
        envoy(machine.path("named/envoy"), &pinned),
        envoy(
            machine.path(&format!("home/.cache/idempotency/envoy-{pinned}/envoy")),
            &pinned,
        ),
        envoy(machine.path("tool/envoy"), &pinned),
        envoy(machine.path("bin/envoy"), "1.36.0"),
        envoy(in_func_e(&machine, "1.39.3"), "1.39.3"),
    ];

    // Each round removes the Envoy that it has found, so the next finds the one after it.
    for (nth, place) in places.iter().enumerate() {
        let mut command = machine.run(&program, service.addr());
        command
            .env("ENVOY_VERSION", "1.39.3")
            .env("ENVOY_PATH", if nth == 0 { "../named/envoy" } else { "" });

        let output = command.output().unwrap();
        // The `.started` files of the earlier rounds stay, so each round adds exactly one.
        let started = places
            .iter()
            .filter(|place| place.with_extension("started").exists());
        assert!(
            started.eq(&places[..=nth]),
            "{}: {output:?}",
            place.display()
        );

        fs::remove_file(place).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_envoy_on_the_path_wins_over_another_version_beside_the_command() {
    let (machine, service) = (Machine::new(), FakeService::start().await);
    let program = installed_as_a_tool(&machine);
    // Neither has the pinned version.
    let places = ["tool/envoy", "bin/envoy"].map(|place| envoy(machine.path(place), "1.39.3"));
    machine.run(&program, service.addr()).output().unwrap();
    let [beside_started, on_path_started] =
        places.map(|place| place.with_extension("started").exists());
    assert_eq!([beside_started, on_path_started], [false, true]);
}

/// With `--link-mode=symlink`, uv installs a link into its cache, and `uv tool` a link to that
/// link.
#[tokio::test(flavor = "multi_thread")]
async fn the_envoy_beside_a_link_to_the_program_is_found() {
    let machine = Machine::new();
    let service = FakeService::start().await;
    let installed = machine.path("environment/idempotency");
    let on_path = machine.path("bin/idempotency");
    link(Path::new(Cli::path()), &installed);
    link(Path::new("../environment/idempotency"), &on_path);
    let mark = envoy(machine.path("environment/envoy"), &pinned()).with_extension("started");

    // The program is called by the first link, by the link to it, and through `PATH`.
    for program in [&installed, &on_path, Path::new("idempotency")] {
        let output = machine.run(program, service.addr()).output().unwrap();

        assert!(mark.exists(), "{}: {output:?}", program.display());
        fs::remove_file(&mark).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_usable_envoy_one_sentence_says_what_to_do() {
    let (machine, service) = (with_func_e(), FakeService::start().await);
    let old = envoy(machine.path("bin/envoy"), "1.35.9");

    let said = complaint(&machine, &service, &[]);
    assert_names_each_place_and_the_remedy(&said);
    assert!(!old.with_extension("started").exists());

    let mut variables = vec![("ALL_PROXY", "socks5://127.0.0.1:1")];
    assert_ne!(complaint(&machine, &service, &variables), said);
    variables.push(("NO_PROXY", "127.0.0.1"));
    assert_eq!(
        complaint(&machine, &service, &variables),
        said,
        "the index is asked directly"
    );

    assert_a_wrong_variable_gets_its_own_message(&machine, &service);
}

/// Each place that was tried is named with the reason why it has no usable Envoy. The last line
/// says what to do.
fn assert_names_each_place_and_the_remedy(said: &str) {
    for part in [
        "it is Envoy 1.35, older than 1.36",
        "func-e has no Envoy",
        "couldn't find version",
        // The publisher of the Envoy that the command tries to download.
        "CurioSwitch",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }

    let last = said.lines().last().unwrap();
    assert!(
        last.starts_with("error: no Envoy was found, and the download from 127.0.0.1:"),
        "{said}"
    );
    assert!(
        last.ends_with("install Envoy 1.36 or newer, and put it on PATH or in ENVOY_PATH"),
        "{said}"
    );
}

fn assert_a_wrong_variable_gets_its_own_message(machine: &Machine, service: &FakeService) {
    assert!(
        complaint(
            machine,
            service,
            &[("PIP_INDEX_URL", "ann:secret@127.0.0.1")]
        )
        .contains("PIP_INDEX_URL is not an http")
    );
    assert!(
        complaint(machine, service, &[("ENVOY_PATH", ".")])
            .contains("ENVOY_PATH is ., which is not an executable file")
    );
}

/// Starts `run`, which must fail, and returns what it printed. That must have neither the password
/// nor the token from the URL of the package index.
fn complaint(machine: &Machine, service: &FakeService, variables: &[(&str, &str)]) -> String {
    let output = machine
        .run(Cli::path(), service.addr())
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        !said.contains("secret") && !said.contains("token"),
        "{said}"
    );
    said
}
