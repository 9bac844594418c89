//! How `protect` finds the `run` of its folder, and what it makes of each answer. The test itself
//! answers, so that it can give those that an Envoy rarely does.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::thread;

use idempotency_protect::control::{Control, Outcome, Request};
use serde_json::json;
use testkit::cli::{Ended, run_in};
use testkit::{PATIENCE, exit, wait_until};

use super::{Folder, without_writing};

const NO_RUN: &str = "no `idempotency run` answers for this folder";

/// A protected folder with an edit that nobody has applied.
fn edited_folder() -> Folder {
    let folder = Folder::protected(&["store: embedded"]);
    folder.edit("envoy.yaml", "prefix: /search", "prefix: /find");
    folder
}

fn listen(folder: &Folder) -> Control {
    Control::listen(&folder.0.path().join("protected.yaml")).unwrap()
}

fn next_request(control: &Control) -> Request {
    wait_until(PATIENCE, "`protect` asks", || control.take())
}

/// Runs a command while `answer` plays the part of `run`.
fn run_with(folder: &Folder, line: &str, answer: impl FnOnce()) -> Ended {
    thread::scope(|scope| {
        let command = scope.spawn(|| folder.run(line));
        answer();
        command.join().unwrap()
    })
}

fn answered(folder: &Folder, line: &str, outcome: Outcome) -> Ended {
    let control = listen(folder);
    run_with(folder, line, || next_request(&control).answer(outcome))
}

fn sockets(folder: &Folder) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder.0.path()).unwrap().map(Result::unwrap);
    let sockets = entries.filter(|entry| entry.file_type().unwrap().is_socket());
    sockets.map(|entry| entry.path()).collect()
}

#[test]
fn each_answer_has_its_exit_code_its_text_and_its_json() {
    let folder = edited_folder();
    let why = || "it is so".to_owned();
    let restart =
        "isn't live yet, because it is so\nnext: restart `idempotency run`, which is process";

    for (outcome, code, name, text) in [
        (Outcome::Applied, 0, "applied", "the change is live"),
        (Outcome::Unchanged, 0, "unchanged", "already has"),
        (Outcome::NeedsRestart(why()), 0, "needs_restart", restart),
        (Outcome::Stopping, 0, "refused", "next: the next start"),
        (
            Outcome::Draining,
            0,
            "refused",
            "being drained\nnext: restart",
        ),
        (
            Outcome::Invalid(why()),
            exit::USAGE,
            "rejected",
            "run` refuses",
        ),
        (Outcome::Rejected(why()), exit::USAGE, "rejected", "rejects"),
        (
            Outcome::Failed(why()),
            exit::UNREACHABLE,
            "failed",
            "can't tell whether",
        ),
    ] {
        let ended = answered(&folder, "protect", outcome.clone()).expect(code, text);
        assert!(!ended.out.contains("if you start Envoy"), "{ended:?}");

        let report = answered(&folder, "protect --json", outcome)
            .expect(code, "")
            .json();
        assert_eq!(report["reload"], json!(name));
        assert_eq!(report["output"].is_string(), code == 0, "{report}");
        assert_eq!(report["error"].is_string(), code != 0, "{report}");
    }
}

#[test]
fn a_rejection_puts_the_earlier_output_and_module_back() {
    let folder = edited_folder();
    folder
        .0
        .put("idempotency.wasm", "\0asm of an earlier version");

    let rejected = || answered(&folder, "protect", Outcome::Rejected("a bad route".into()));
    let ended = without_writing(&folder, rejected).expect(exit::USAGE, "a bad route");

    assert!(!ended.out.contains("wrote"), "{ended:?}");
    ended.expect(exit::USAGE, "Nothing was written");
}

#[test]
fn the_rejection_of_an_output_that_was_written_offline_warns_of_a_restart() {
    let folder = edited_folder();
    folder.protect_offline().expect(0, "wrote");

    answered(&folder, "protect", Outcome::Rejected(String::new()))
        .expect(exit::USAGE, "Don't restart Envoy until then");
}

#[test]
fn the_output_is_on_disk_before_run_gets_it_and_stays_if_run_dies() {
    let folder = edited_folder();
    let control = listen(&folder);

    let ended = run_with(&folder, "protect", || {
        let request = next_request(&control);
        assert!(request.output == folder.text("protected.yaml").as_bytes());
    });

    ended.expect(exit::UNREACHABLE, "can't tell whether Envoy has the change");
    assert!(folder.text("protected.yaml").contains("/find"));
}

#[test]
fn an_output_that_is_replaced_during_the_reload_is_an_error() {
    let folder = edited_folder();
    let earlier = folder.text("protected.yaml");
    let control = listen(&folder);

    let ended = run_with(&folder, "protect", || {
        let request = next_request(&control);
        folder.0.put("protected.yaml", &earlier);
        request.answer(Outcome::Applied);
    });

    ended.expect(
        exit::UNREACHABLE,
        "another command has replaced protected.yaml",
    );
}

#[test]
fn a_run_that_is_starting_is_asked_again() {
    let folder = edited_folder();
    let control = listen(&folder);

    let ended = run_with(&folder, "protect", || {
        next_request(&control).answer(Outcome::Starting);
        next_request(&control).answer(Outcome::Applied);
    });

    ended.expect(0, "the change is live");
}

#[test]
fn each_run_of_the_folder_is_asked_and_the_worst_answer_counts() {
    let folder = edited_folder();
    let controls = [listen(&folder), listen(&folder)];

    for (second, code, text) in [
        (Outcome::Stopping, 0, "isn't live yet"),
        (
            Outcome::Rejected(String::new()),
            exit::UNREACHABLE,
            "only some reject it",
        ),
    ] {
        let ended = run_with(&folder, "protect", || {
            for outcome in [Outcome::Applied, second] {
                let take = || controls.iter().find_map(Control::take);
                wait_until(PATIENCE, "`protect` asks", take).answer(outcome);
            }
        });
        ended.expect(code, text);
    }
}

#[test]
fn no_run_is_asked_offline_after_a_refusal_or_for_another_output() {
    let folder = edited_folder();
    let other_folder = edited_folder();
    let other_output = folder.0.path().join("staging.yaml");
    let strangers = [
        listen(&other_folder),
        Control::listen(&other_output).unwrap(),
    ];
    let report = folder.run("protect --json").expect(0, "").json();
    assert!(report["reload"].is_null(), "{report}");
    folder.run("protect").expect(0, NO_RUN);

    let own = listen(&folder);
    folder.protect_offline().expect(0, "nothing was reloaded");
    folder.edit("idempotency.yaml", "mode: enforce", "mode: shadow");
    folder
        .run("protect")
        .expect(exit::FINDINGS, "[changed-coverage]");

    assert!(own.take().is_none());
    assert!(strangers.iter().all(|control| control.take().is_none()));
}

#[test]
fn the_socket_is_private_and_a_stale_one_is_ignored_and_then_removed() {
    let folder = edited_folder();
    let crashed = listen(&folder);
    let socket = sockets(&folder).pop().unwrap();
    assert_eq!(
        socket.metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );

    drop(crashed);
    assert!(sockets(&folder).is_empty());
    drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
    folder.run("protect").expect(0, NO_RUN);

    answered(&folder, "protect", Outcome::Applied).expect(0, "the change is live");
    assert!(sockets(&folder).is_empty());
}

/// The address of a socket has room for about 100 bytes.
#[test]
fn a_folder_with_a_long_path_is_found_by_any_name() {
    let folder = edited_folder();
    let long_name = "settings-".repeat(20);
    let link = folder.0.path().join(&long_name);
    std::os::unix::fs::symlink(".", &link).unwrap();
    let control = Control::listen(&link.join("protected.yaml")).unwrap();
    assert_eq!(sockets(&folder).len(), 1);

    for settings in [link, folder.0.path().to_owned()] {
        let settings = settings.join("idempotency.yaml");
        let arguments = ["protect", settings.to_str().unwrap()];

        thread::scope(|scope| {
            let protect = scope.spawn(|| run_in("/".as_ref(), &arguments));
            next_request(&control).answer(Outcome::Applied);
            protect.join().unwrap().expect(0, "the change is live");
        });
    }
}
