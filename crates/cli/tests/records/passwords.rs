//! A refused login names the flaw of the password file, and never the password.

use testkit::cli::{Cli, run};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::{Postgres, RedisServer, StoreService, eventually};

const PASSWORD: &str = "s3cret";
/// The content of a password file, and what the message says about it.
const FLAWS: [(&str, &str); 5] = [
    ("\n", "is empty"),
    ("s3cret \n", "ends in a space"),
    (" s3cret", "begins with a space"),
    ("s3cret\nold\n", "has a line break"),
    ("\"s3cret\"\n", "is in quotes"),
];

fn start_redis() -> RedisServer {
    RedisServer::start_with(&["--requirepass", PASSWORD])
}

/// Runs the command with each flawed file, and then with a password that is only wrong.
fn assert_names_flaws(command: &[&str]) {
    let scratch = Scratch::new();
    let with_password = |content: &str| {
        let file = scratch.put("password", content);
        let ended = run(&[command, &["--store-password-file", &file]].concat());
        (file, ended)
    };

    for (content, flaw) in FLAWS {
        let (file, ended) = with_password(content);

        let said = ended
            .expect(exit::UNREACHABLE, &format!("the password in {file} {flaw}"))
            .err;
        assert!(!said.contains(PASSWORD), "{said}");
    }

    let (_, ended) = with_password("other\n");
    let said = ended.expect(exit::UNREACHABLE, "check").err;
    assert!(!said.contains("the password in"), "{said}");
}

/// Starts `serve-store` with flawed files, and waits for each flaw in its log.
async fn assert_service_names_flaws(store: &str) {
    let scratch = Scratch::new();

    // Each flaw needs a service of its own, so only the first two are tried.
    for (content, flaw) in &FLAWS[..2] {
        let file = scratch.put("password", content);
        let mut command = StoreService::command_on(store);
        command.args(["--store-password-file", &file]);

        let service = StoreService::spawn(command).await;

        let message = format!("the password in {file} {flaw}");
        eventually(&message, async || service.log_text().contains(&message)).await;
        assert!(!service.log_text().contains(PASSWORD));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flawed_password_file_is_reported_with_redis() {
    let redis = start_redis();

    assert_names_flaws(&["list", "--store", &redis.url()]);
    assert_service_names_flaws(&redis.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flawed_password_file_is_reported_with_postgres() {
    let mut postgres = Postgres::start();
    postgres.sql(&format!("CREATE USER shop PASSWORD '{PASSWORD}'"));
    // By default, the test's server asks for no password.
    postgres.put(
        "pg_hba.conf",
        "host all postgres 127.0.0.1/32 trust\nhost all shop 127.0.0.1/32 scram-sha-256\n",
    );
    postgres.restart();
    let url = format!("postgres://shop@{}/postgres", postgres.addr());

    assert_names_flaws(&["list", "--store", &url]);
    assert_service_names_flaws(&url).await;
}

#[test]
fn a_flawed_password_file_is_reported_before_run_starts_envoy() {
    let redis = start_redis();
    let scratch = Scratch::new();
    let file = scratch.put("password", "s3cret \n");
    let line = format!(
        "run --upstream 127.0.0.1:1 --listen 0 --scope shared --store {} --store-password-file {file}",
        redis.url()
    );

    // No Envoy is at this path, so the error shows that the password is checked first.
    let ended = Cli::new(&Vec::from_iter(line.split(' ')))
        .env("ENVOY_PATH", "/nowhere/envoy")
        .run();

    ended.expect(exit::UNREACHABLE, "the password ends in a space");
}

/// `envoy-snippet` doesn't log in, so it only warns.
#[test]
fn a_flaw_is_reported_in_a_password_file_that_envoy_will_read() {
    let scratch = Scratch::new();
    let rules = scratch.put("rules.yaml", "rules: [{ name: pay, scope: shared }]");

    for (content, flaw) in FLAWS {
        let file = scratch.put("password", content);

        let ended = run(&[
            "envoy-snippet",
            &rules,
            "--redis",
            "127.0.0.1:1",
            "--password-file",
            &file,
        ]);

        let said = ended
            .expect(0, &format!("the password in {file} {flaw}"))
            .err;
        assert!(!said.contains(PASSWORD), "{said}");
    }
}
