//! The record commands and the console on an SQLite file, and on PostgreSQL.
//!
//! The shared cases are in `cases.rs`.

mod cases;
mod pacing;

mod sqlite {
    use tempfile::TempDir;
    use testkit::exit;

    use super::cases;

    /// The path of a new database. The file lasts as long as the returned folder.
    fn file() -> (TempDir, String) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder
            .path()
            .join("records.db")
            .to_str()
            .unwrap()
            .to_owned();
        (folder, path)
    }

    #[test]
    fn records_look_as_in_redis() {
        cases::records_look_as_in_redis(&file().1);
    }

    #[test]
    fn a_clock_without_its_row_is_named() {
        let (_folder, path) = file();
        let database = testkit::cli::database::Database::create(&path);
        let connection = rusqlite::Connection::open(&path).unwrap();
        connection.execute_batch("DELETE FROM clock").unwrap();

        database
            .run(&["list"])
            .expect(exit::UNREACHABLE, "clock lacks its row");
    }

    #[test]
    fn changes_are_fenced() {
        cases::changes_are_fenced(&file().1);
    }

    #[test]
    fn records_are_found_by_what_people_know() {
        cases::records_are_found_by_what_people_know(&file().1);
    }

    #[tokio::test]
    async fn the_console_serves_many_records() {
        cases::the_console_serves_many_records(&file().1, "SQLite").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn under_run_failed_payments_are_resolved_and_replayed() {
        cases::failed_payments_are_resolved_and_replayed("records.db").await;
    }
}

mod postgres {
    use idempotency_sql_store::Location;
    use testkit::{PATIENCE, Postgres, exit};

    use super::cases;
    use testkit::cli::database::Database;
    use testkit::cli::run;

    #[test]
    fn records_look_as_in_redis_and_changes_are_fenced() {
        let server = Postgres::start();
        cases::records_look_as_in_redis(&server.url());
        cases::changes_are_fenced(&server.create_database("changes"));
    }

    #[test]
    fn records_are_found_by_what_people_know() {
        cases::records_are_found_by_what_people_know(&Postgres::start().url());
    }

    #[test]
    fn row_level_security_is_named_with_a_remedy_that_works() {
        let server = Postgres::start();
        Database::create(&server.url()).failed(1);
        server.sql("CREATE USER shop IN ROLE pg_read_all_data, pg_write_all_data");
        let url = format!("postgres://shop@{}/postgres", server.addr());
        let list = || run(&["list", "--store", &url]);

        // Row-level security without a policy hides all rows. The error ends with an SQL statement
        // that makes them visible again.
        for table in ["clock", "records"] {
            server.sql(&format!(
                "ALTER TABLE idempotency_v1.{table} ENABLE ROW LEVEL SECURITY"
            ));

            let message = list()
                .expect(exit::UNREACHABLE, "row-level security hides")
                .err;

            let (_, remedy) = message.rsplit_once(": ").unwrap();
            server.sql(remedy);
            list().expect(0, "failed");
        }

        // With a policy that shows all rows the command works, but the store still reports the
        // risk.
        for table in ["clock", "records"] {
            server.sql(&format!(
                "ALTER TABLE idempotency_v1.{table} ENABLE ROW LEVEL SECURITY;
                CREATE POLICY everything ON idempotency_v1.{table} USING (true)"
            ));
        }
        list().expect(0, "failed");

        let location = Location::parse(&url, ".".as_ref()).unwrap();
        let risks = location.connect(PATIENCE).unwrap().risks(None).unwrap();
        assert!(risks.concat().contains("row-level security"), "{risks:?}");
    }

    /// A search reads the records in pages. If PostgreSQL expects thousands of rows, it compiles
    /// the query for each page to machine code, which takes ten times as long as reading the page.
    #[test]
    fn the_planner_expects_no_more_rows_than_a_page_has() {
        let server = Postgres::start_with(&[
            "session_preload_libraries=auto_explain",
            "auto_explain.log_min_duration=0",
            "logging_collector=on",
        ]);
        let database = Database::create(&server.url());
        database.failed(1);
        database
            .run(&["list", "--state", "failed"])
            .expect(0, "failed");

        // `auto_explain` logs each plan. This SQL reads the expected rows of the query for a page.
        let rows =
            r"substring(pg_read_file(pg_current_logfile()) FROM 'ORDER BY key\n[^\n]* rows=(\d+)')";
        server.wait_for(&format!("{rows} IS NOT NULL"));
        let expected: u64 = server.sql(&format!("SELECT {rows}")).parse().unwrap();
        assert!(expected < 1000, "{expected}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_console_serves_many_records_and_resolves_failed_payments() {
        let server = Postgres::start();
        cases::the_console_serves_many_records(&server.url(), "PostgreSQL").await;
        cases::failed_payments_are_resolved_and_replayed(&server.create_database("payments")).await;
    }
}
