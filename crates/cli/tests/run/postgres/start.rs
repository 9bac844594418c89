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

/// The checks share one PostgreSQL.
#[test]
fn an_unusable_server_is_reported_with_the_reason() {
    let mut postgres = Postgres::start();
    // Only `postgres` needs no password. The server has no TLS, and has the schema of a later
    // version.
    postgres.put(
        "pg_hba.conf",
        "host all postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n",
    );
    postgres.sql("CREATE USER shop PASSWORD 's3cret'; CREATE SCHEMA idempotency_v2");
    postgres.restart();

    assert_a_newer_schema_is_refused_and_left_alone(&postgres);
    assert_refused(
        &postgres.url_of("other"),
        "database \"other\" does not exist",
    );
    assert_wrong_and_misplaced_passwords_are_refused(&postgres);
    assert_a_demand_for_tls_is_not_dropped(&postgres);

    postgres.kill();
    assert_refused(&postgres.url(), "Connection refused");
}

fn assert_a_newer_schema_is_refused_and_left_alone(postgres: &Postgres) {
    assert_refused(&postgres.url(), "a newer version of idempotency");
    assert_eq!(
        postgres.sql("SELECT nspname FROM pg_namespace WHERE nspname LIKE 'idem%'"),
        "idempotency_v2"
    );
}

/// The password in `PGPASSWORD` is wrong, and a password in the URL is never accepted.
fn assert_wrong_and_misplaced_passwords_are_refused(postgres: &Postgres) {
    let addr = postgres.addr();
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
    // A URL with an unknown option is invalid, and the message must not show its password either.
    assert_refused(
        &format!("postgres://shop:s3cret@{addr}/postgres?colour=red"),
        "expected postgres://",
    );
}

fn assert_a_demand_for_tls_is_not_dropped(postgres: &Postgres) {
    assert_refused(
        &format!("{}?sslmode=require", postgres.url()),
        "does not support TLS",
    );

    // TLS is the default for a host that is not known to be loopback. With `hostaddr`, the name
    // `db.test` needs no DNS lookup.
    let port = postgres.addr().port();
    assert_refused(
        &format!("postgres://postgres@db.test:{port}/postgres?hostaddr=127.0.0.1"),
        "does not support TLS",
    );
}
