//! A wrong `--store` never creates an empty store, and a file that can't be served is left as it
//! is.
//!
//! If `run` created a new file for a mistyped `--store`, all retries would run again.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use idempotency_sql_store::{Location, Purpose};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use testkit::cli::{after_script, command};
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{PATIENCE, Process, wait_until};

use super::contents;

/// The arguments of `run`, without a store.
pub const RUN: &[&str] = &[
    "run",
    "--upstream=http://127.0.0.1:1",
    "--listen=127.0.0.1:0",
    "--scope=shared",
];
/// `RUN` without its `--scope`, which can't be combined with `--config`.
const RUN_WITHOUT_SCOPE: &[&str] = RUN.split_at(3).0;
const SERVE: &[&str] = &["serve-store", "--listen=127.0.0.1:0"];
const CAP_DAC_OVERRIDE: libc::c_ulong = 1;

/// Expects the subcommand to refuse `store` with the text `says`, and returns its output.
#[track_caller]
pub fn refused(folder: &Path, subcommand: &[&str], store: &str, says: &str) -> String {
    expect_refusal(
        folder,
        command(&[subcommand, &[&format!("--store={store}")]].concat()),
        says,
    )
}

/// A command that wrongly starts would never end, so there is a deadline.
#[track_caller]
fn expect_refusal(folder: &Path, mut command: Command, says: &str) -> String {
    let log = tempfile::NamedTempFile::new().unwrap();
    let what = format!("{command:?} ends");
    command
        .current_dir(folder)
        .env("ENVOY_PATH", testkit::envoy::binary());
    // SAFETY: it is a system call without a pointer. It makes root obey the modes of files, and
    // fails for other users.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_CAPBSET_DROP, CAP_DAC_OVERRIDE);
            Ok(())
        })
    };

    let mut process = Process::start(command, log.path());
    let code = wait_until(PATIENCE, &what, || process.exited()).code();
    let output = read(log.path());
    assert!(
        code == Some(2) && output.contains(says),
        "{what} with {code:?}: {output}"
    );
    output
}

/// Creates a store without records.
pub fn create(path: &Path) {
    Location::File(path.to_owned())
        .serve(Purpose::Run, None)
        .unwrap()
        .engine
        .close(PATIENCE);
}

#[test]
fn a_mistyped_store_creates_no_file() {
    let scratch = Scratch::new();
    let folder = scratch.path();
    std::fs::create_dir(folder.join("data")).unwrap();
    std::os::unix::fs::symlink("gone.db", folder.join("link.db")).unwrap();
    scratch.put("lost.db-wal", "a log");
    let before = contents(folder);

    for mistyped in [
        "127.0.0.1:1",
        "localhost:1",
        "localhost",
        "db.example.com",
        "mysql://127.0.0.1:1/a",
        "sqlite://a.db",
        "postgres:/a",
        ":memory:",
        "",
        " ",
    ] {
        refused(folder, RUN, mistyped, "expected a file such as records.db");
    }

    for (subcommand, store, says) in [
        (RUN, "missing/records.db", "there is no such folder"),
        (RUN, "~/a.db", "~ is not expanded"),
        (RUN, "data", "it is a folder"),
        (RUN, "new/", "can't create"),
        (RUN, "link.db", "there is no such file"),
        (RUN, "lost.db", "its -wal file is there without it"),
        (
            SERVE,
            "records.db",
            "Only the start of `idempotency run` creates a store",
        ),
    ] {
        refused(folder, subcommand, store, says);
    }

    assert_eq!(contents(folder), before);
    assert!(contents(&folder.join("data")).is_empty());
}

#[test]
fn an_unexpanded_placeholder_creates_no_file_but_an_existing_file_is_kept() {
    let scratch = Scratch::new();
    let start = |value: &str| {
        let config = format!("run:\n  store: {value}\nrules: [{{ name: a, scope: shared }}]");
        command(
            &[
                RUN_WITHOUT_SCOPE,
                &["--config", &scratch.put("own.yaml", &config)],
            ]
            .concat(),
        )
    };

    for (value, says) in [
        ("<no value>", "not filled in"),
        ("'{{ .Values.store }}'", "not filled in"),
        ("'%DATABASE_URL%'", "not filled in"),
        ("DATABASE_URL", "not filled in"),
        ("db.example.de", "like a host"),
        ("undefined", "not filled in"),
        ("!ENV records", "a tag such as !ENV"),
    ] {
        expect_refusal(scratch.path(), start(value), says);
    }

    // The one file is the configuration.
    assert_eq!(contents(scratch.path()).len(), 1);

    // A file of such a name that exists already is still used. Here it is empty, so the refusal
    // "is empty" shows that `run` has opened it.
    for (value, file) in [
        ("<no value>", "<no value>"),
        ("!ENV DATABASE_URL", "DATABASE_URL"),
    ] {
        scratch.put(file, "");
        expect_refusal(scratch.path(), start(value), "is empty");
    }
}

#[test]
fn a_file_that_is_mounted_without_its_folder_is_refused() {
    let scratch = Scratch::with_files(&[("records.db", "")]);
    create(&scratch.path().join("host.db"));
    let arguments = [RUN, &["--store=records.db"]].concat();
    let mounted = after_script(
        scratch.path(),
        "mount --bind host.db records.db",
        &arguments,
    );
    expect_refusal(scratch.path(), mounted, "mount its folder");
}

#[test]
fn a_password_is_refused_and_not_repeated() {
    let scratch = Scratch::new();
    for url in [
        "postgres://a:sesame@127.0.0.1:1/a",
        "postgres://a@127.0.0.1:1/a?password=sesame",
        "postgres://a:b@127.0.0.1:1/sesame@127.0.0.1:1/a",
        "redis://:sesame@127.0.0.1:1",
    ] {
        let config = scratch.put(
            "own.yaml",
            &format!("run: {{ store: '{url}' }}\nrules: [{{ name: a, scope: shared }}]"),
        );
        let in_file = command(&[RUN_WITHOUT_SCOPE, &["--config", &config]].concat());

        for output in [
            refused(scratch.path(), RUN, url, "password"),
            expect_refusal(scratch.path(), in_file, "password"),
        ] {
            assert!(!output.contains("sesame"), "{output}");
        }
    }
}

#[test]
fn an_unknown_option_of_a_url_is_named_without_a_value() {
    let scratch = Scratch::new();
    #[rustfmt::skip]
    let rows = [
        ("sslmode=disable&connect_timeout=1&colour=sesame", "--store: unknown option `colour`: expected"),
        ("sslpassword=sesame", "--store: unknown option `sslpassword`: expected"),
        ("connect_timeout=sesame", "--store: connect_timeout: this value is not supported"),
        ("sesame&colour", "--store: expected"),
        ("password:sesame=", "--store: expected"),
        ("password=open&sesame=", "--store: expected"),
    ];
    for (options, says) in rows {
        let output = refused(
            scratch.path(),
            RUN,
            &format!("postgres://a@127.0.0.1:1/a?{options}"),
            says,
        );
        assert!(!output.contains("sesame"), "{output}");
    }
}

#[test]
fn the_option_overrides_the_environment_which_overrides_the_configuration() {
    let config = "run: { store: c.db }\nrules: [{ name: a, scope: shared }]";
    // The refusal of an empty file tells which one was chosen.
    let scratch = Scratch::with_files(&[
        ("a.db", ""),
        ("b.db", ""),
        ("etc/c.db", ""),
        ("etc/own.yaml", config),
    ]);

    // Each row has the option, the variable, and the file that wins.
    for (option, variable, chosen) in [
        (Some("--store=a.db"), "b.db", "a.db"),
        (None, "b.db", "b.db"),
        (None, "", "etc/c.db"),
    ] {
        let mut command = command(RUN_WITHOUT_SCOPE);
        command
            .arg("--config=etc/own.yaml")
            .args(option)
            .env("IDEMPOTENCY_STORE_URL", variable);
        expect_refusal(scratch.path(), command, &format!("/{chosen} is empty"));
    }
}

#[test]
fn the_variable_of_redis_beside_a_store_in_the_file_is_refused() {
    let config = "run: { store: c.db }\nrules: [{ name: a, scope: shared }]";
    let scratch = Scratch::with_files(&[("etc/c.db", ""), ("etc/own.yaml", config)]);

    for subcommand in [RUN_WITHOUT_SCOPE, &["list"]] {
        let mut command = command(subcommand);
        command
            .arg("--config=etc/own.yaml")
            .env("IDEMPOTENCY_REDIS_URL", "redis://127.0.0.1:1");
        expect_refusal(
            scratch.path(),
            command,
            "IDEMPOTENCY_REDIS_URL names a store, and so does `run.store`",
        );
    }
}

#[test]
fn a_file_that_is_foreign_newer_or_read_only_stays_untouched() {
    let scratch = Scratch::with_files(&[
        ("text.db", "a letter"),
        ("empty.db", ""),
        ("empty.db-wal", "a log"),
    ]);
    let path = |name| scratch.path().join(name);

    // Another program has crashed, and left its log.
    let foreign = Connection::open(path("foreign.db")).unwrap();
    foreign
        .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
        .unwrap();
    foreign
        .execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE records (a)")
        .unwrap();
    drop(foreign);

    for name in ["newer.db", "read-only.db"] {
        create(&path(name));
    }
    Connection::open(path("newer.db"))
        .unwrap()
        .execute_batch("PRAGMA user_version = 2")
        .unwrap();
    std::fs::set_permissions(path("read-only.db"), std::fs::Permissions::from_mode(0o400)).unwrap();

    let before = contents(scratch.path());
    for (name, says) in [
        ("text.db", "it is no store of idempotency"),
        ("foreign.db", "it is no store of idempotency"),
        ("empty.db", "is empty: restore it"),
        ("newer.db", "a newer version of idempotency has written it"),
        ("read-only.db", "it is read-only"),
    ] {
        for subcommand in [RUN, SERVE] {
            refused(scratch.path(), subcommand, name, says);
            assert!(contents(scratch.path()) == before, "{name}");
        }
    }
}
