//! What stops `run` on PostgreSQL before it starts Envoy.

use testkit::Postgres;
use testkit::cli::{Cli, Ended};

/// Asserts that `run`, with a wrong password in `PGPASSWORD`, fails with `says` and prints no
/// password.
fn assert_refused(store: &str, says: &str) -> Ended {
    let start = [
        "run",
        "--upstream=http://127.0.0.1:1",
        "--listen=127.0.0.1:0",
        "--scope=shared",
        "--store",
        store,
    ];
    let ended = Cli::new(&start).env("PGPASSWORD", "wrong-s3cret").run();
    assert!(
        ended.code != 0 && ended.err.contains(says),
        "expected {says:?}: {ended:?}"
    );
    assert!(
        !format!("{}{}", ended.out, ended.err).contains("s3cret"),
        "{ended:?}"
    );
    ended
}

#[test]
fn a_server_that_it_cannot_use_is_named_with_the_reason() {
    let mut postgres = Postgres::start();
    // Only `postgres` needs no password. The server has no TLS, and has the schema of a later
    // version.
    postgres.put(
        "pg_hba.conf",
        "host all postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n",
    );
    postgres.sql("CREATE USER shop PASSWORD 's3cret'; CREATE SCHEMA idempotency_v2");
    postgres.restart();
    let addr = postgres.addr();

    assert_refused(&postgres.url(), "a newer version of idempotency");
    assert_eq!(
        postgres.sql("SELECT nspname FROM pg_namespace WHERE nspname LIKE 'idem%'"),
        "idempotency_v2"
    );

    assert_refused(
        &postgres.url_of("other"),
        "database \"other\" does not exist",
    );
    assert_refused(
        &format!("postgres://shop@{addr}/postgres"),
        "check the user, and PGPASSWORD",
    );
    assert_refused(
        &format!("postgres://shop:s3cret@{addr}/postgres"),
        "put it into PGPASSWORD",
    );
    assert_refused(
        &format!("postgres://shop@{addr}/postgres?password=s3cret"),
        "put it into PGPASSWORD",
    );
    assert_refused(
        &format!("postgres://shop:s3cret@{addr}/postgres?colour=red"),
        "expected postgres://",
    );
    assert_refused(
        &format!("{}?sslmode=require", postgres.url()),
        "does not support TLS",
    );
    // A name that is not known to be loopback demands TLS; `hostaddr` spares its lookup.
    let port = addr.port();
    assert_refused(
        &format!("postgres://postgres@db.test:{port}/postgres?hostaddr=127.0.0.1"),
        "does not support TLS",
    );
    postgres.kill();
    assert_refused(&postgres.url(), "Connection refused");
}
