//! `serve-store --store postgres://…`: the tables, the rights, the password and TLS. It is ready
//! when the database has taken a write.

use std::process::Command;

use testkit::postgres::sql;
use testkit::scratch::Scratch;
use testkit::{Postgres, StoreService, Tls, all_at_once, eventually};

async fn wait_log(service: &StoreService, text: &str) {
    eventually(text, async || service.log_text().contains(text)).await;
}

/// Starts the service, and asserts that it logs `why` and is not ready.
async fn unready(command: Command, why: &str) -> StoreService {
    let service = StoreService::spawn(command).await;
    wait_log(&service, why).await;
    let answer = service.admin_get("/readyz").await;
    assert!(
        answer.status == 503 && answer.text().contains("the database"),
        "{answer:?}"
    );
    service
}

/// The two checks share one PostgreSQL.
#[tokio::test]
async fn only_one_concurrent_instance_creates_the_tables_and_none_recreates_them() {
    let postgres = Postgres::start();
    assert_one_instance_creates_the_tables(&postgres).await;
    assert_dropped_tables_are_not_created_again(&postgres).await;
}

/// Six instances start at once on an empty database. Three rounds give a race several chances to
/// show.
async fn assert_one_instance_creates_the_tables(postgres: &Postgres) {
    for round in 0..3 {
        let url = postgres.create_database(&format!("round_{round}"));
        let services =
            all_at_once((0..6).map(|_| StoreService::ready(StoreService::command_on(&url)))).await;
        let logs: Vec<_> = services.iter().map(StoreService::log_text).collect();
        assert_eq!(
            logs.concat().matches("in a new table").count(),
            1,
            "{logs:#?}"
        );
        assert_eq!(sql(&url, "SELECT count(*) FROM idempotency_v1.clock"), "1");
    }
}

/// A running instance reports that its tables are gone, and leaves them so.
async fn assert_dropped_tables_are_not_created_again(postgres: &Postgres) {
    let service = StoreService::ready(StoreService::command_on(&postgres.url())).await;
    postgres.sql("DROP SCHEMA idempotency_v1 CASCADE");
    wait_log(&service, "it has no table idempotency_v1.records").await;
    assert_eq!(
        postgres.sql("SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'idem%'"),
        "0"
    );
    // The gauge has this name for PostgreSQL too.
    assert_eq!(service.metric("redis_up").await, 0);
}

#[tokio::test]
async fn serve_store_waits_for_postgres_and_then_reports_its_risks() {
    let mut postgres = Postgres::start_with(&["fsync=off"]);
    postgres.kill();
    let service = unready(
        StoreService::command_on(&postgres.url()),
        "Connection refused",
    )
    .await;
    postgres.restart();
    service.wait_ready().await;
    wait_log(&service, "it has fsync off").await;

    assert_standby_is_warned_of_and_unusable_until_promoted(&postgres).await;
}

/// Adds an asynchronous standby. An instance on the primary warns of it, and an instance on the
/// standby is ready only after the standby's promotion.
async fn assert_standby_is_warned_of_and_unusable_until_promoted(postgres: &Postgres) {
    let standby = postgres.standby();
    wait_log(
        &StoreService::ready(StoreService::command_on(&postgres.url())).await,
        "its standbys are asynchronous",
    )
    .await;
    let service = unready(StoreService::command_on(&standby.url()), "it is a standby").await;
    standby.sql("SELECT pg_promote()");
    service.wait_ready().await;
}

/// The user `the-shop` has a password and no rights. The three checks share one PostgreSQL.
#[tokio::test]
async fn a_user_with_a_password_and_few_rights_works_after_the_printed_sql() {
    let (mut postgres, scratch) = (Postgres::start(), Scratch::new());
    postgres.put(
        "pg_hba.conf",
        "host all postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n",
    );
    postgres.sql("CREATE USER \"the-shop\" PASSWORD 's3cret'");
    postgres.restart();

    let (error, first) = start_after_running_the_printed_sql(&postgres).await;
    assert_own_schema_is_enough(&postgres).await;
    let second = start_with_a_wrong_password_and_mend_it(&postgres, &scratch).await;

    // No output has a password.
    assert!(
        ![error, first.log_text(), second.log_text()]
            .concat()
            .contains("s3cret")
    );
}

/// The first start fails, and its error ends with SQL for an administrator, after an empty line.
/// Once that has run, a start succeeds. Returns the error and the instance.
async fn start_after_running_the_printed_sql(postgres: &Postgres) -> (String, StoreService) {
    let ended = with_password_variable(postgres, "postgres")
        .output()
        .unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(
        !ended.status.success() && said.contains("this user may not create the tables"),
        "{said}"
    );
    postgres.sql(said.split_once("\n\n").unwrap().1);
    let first = StoreService::ready(with_password_variable(postgres, "postgres")).await;
    (said, first)
}

/// A user who owns the schema creates the tables without an administrator.
async fn assert_own_schema_is_enough(postgres: &Postgres) {
    sql(
        &postgres.create_database("own"),
        "CREATE SCHEMA idempotency_v1 AUTHORIZATION \"the-shop\"",
    );
    wait_log(
        &StoreService::ready(with_password_variable(postgres, "own")).await,
        "in a new table. If there were records before, they are gone, and retries",
    )
    .await;
}

/// The password file is read again, so the instance becomes ready without a restart.
async fn start_with_a_wrong_password_and_mend_it(
    postgres: &Postgres,
    scratch: &Scratch,
) -> StoreService {
    let mut with_file = as_shop(postgres, "postgres");
    with_file.args([
        "--store-password-file",
        &scratch.put("password", "old-s3cret\n"),
    ]);
    let second = unready(with_file, "password authentication failed").await;
    scratch.put("password", "s3cret\n");
    second.wait_ready().await;
    second
}

fn as_shop(postgres: &Postgres, database: &str) -> Command {
    StoreService::command_on(&format!(
        "postgres://the-shop@{}/{database}",
        postgres.addr()
    ))
}

fn with_password_variable(postgres: &Postgres, database: &str) -> Command {
    let mut command = as_shop(postgres, database);
    command.env("PGPASSWORD", "s3cret");
    command
}

#[tokio::test]
async fn tls_verifies_the_authority_and_the_name() {
    let (mut postgres, own, other) = (
        Postgres::start(),
        Tls::new("DNS:db.test"),
        Tls::new("DNS:db.test"),
    );
    postgres.put(
        "server.crt",
        &std::fs::read_to_string(own.certificate()).unwrap(),
    );
    postgres.put("server.key", &std::fs::read_to_string(own.key()).unwrap());
    postgres.put("postgresql.auto.conf", "ssl = on\n");
    postgres.put("pg_hba.conf", "hostssl all all 127.0.0.1/32 trust\n");
    postgres.restart();
    let port = postgres.addr().port();
    let at = |host: &str, options: &str| {
        StoreService::command_on(&format!(
            "postgres://postgres@{host}:{port}/postgres?hostaddr=127.0.0.1&{options}"
        ))
    };
    let [trusted, untrusted] =
        [&own, &other].map(|tls| format!("sslrootcert={}", tls.certificate()));

    // These connect: a trusted certificate with the right name, two modes that skip the name, and
    // loopback without options, where the default checks nothing.
    StoreService::ready(at("db.test", &trusted)).await;
    StoreService::ready(at("wrong.test", &format!("{trusted}&sslmode=verify-ca"))).await;
    StoreService::ready(at("wrong.test", "sslmode=require")).await;
    StoreService::ready(at("127.0.0.1", "")).await;

    // These are refused: an unknown authority (three times), a wrong name (twice), and plain text,
    // which this server doesn't accept.
    unready(at("db.test", ""), "sslrootcert=FILE").await;
    unready(at("db.test", &untrusted), "sslrootcert=FILE").await;
    unready(
        at("db.test", &format!("{untrusted}&sslmode=require")),
        "sslrootcert=FILE",
    )
    .await;
    unready(at("wrong.test", &trusted), "not valid for name").await;
    unready(at("127.0.0.1", &trusted), "not valid for name").await;
    unready(at("db.test", "sslmode=disable"), "no encryption").await;
}
