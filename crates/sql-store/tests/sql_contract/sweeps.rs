//! A sweep of PostgreSQL resumes where the last one ended, and still deletes every expired row.
//!
//! The clock begins at `START`, and only `advance` moves it.

mod postgres {
    use std::time::Duration;

    use idempotency_sql_store::Backend;
    use testkit::Postgres;

    use crate::database::{Connection, Database, START};

    const ROWS_PER_SWEEP: usize = 256;

    /// Inserts a row for each `number` from 1 to `count`. `expiry` is an expression in SQL.
    fn insert(server: &Postgres, name: &str, count: usize, expiry: &str) {
        server.sql(&format!(
            "INSERT INTO idempotency_v1.records SELECT ('{name}' || number)::bytea, 1, {expiry}, NULL, '', ''
            FROM generate_series(1, {count}) AS number; ANALYZE idempotency_v1.records"
        ));
    }

    fn sweep_all(connection: &mut Connection, database: &Database) {
        while connection.sweep(database.now(), ROWS_PER_SWEEP).unwrap() == ROWS_PER_SWEEP {}
    }

    fn count_rows(server: &Postgres, name: &str) -> String {
        server.sql(&format!(
            "SELECT count(*) FROM idempotency_v1.records WHERE key LIKE '{name}%'"
        ))
    }

    #[test]
    fn beside_a_long_transaction_it_does_not_read_deleted_rows_again() {
        const ROWS: usize = 20_000;
        const ENTRIES_READ: &str = "(SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'records_by_expiry')";
        let database = Database::postgres();
        let server = database.server.as_ref().unwrap();
        insert(server, "row", ROWS, &format!("{START} + number"));
        let _backup = server.hold("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1");

        // A thousand rows expire in each second.
        let mut connection = database.connect();
        for _ in 0..ROWS / 1000 {
            database.advance(Duration::from_secs(1));
            sweep_all(&mut connection, &database);
        }
        assert_eq!(count_rows(server, "row"), "0");

        // A session reports its statistics at the latest when it ends.
        drop(connection);
        server.wait_for(&format!(
            "(SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'records') >= {ROWS}"
        ));
        let entries_read: usize = server
            .sql(&format!("SELECT {ENTRIES_READ}"))
            .parse()
            .unwrap();
        assert!((ROWS..3 * ROWS).contains(&entries_read), "{entries_read}");
    }

    #[test]
    fn it_deletes_rows_with_one_expiry_and_rows_that_it_has_passed() {
        let database = Database::postgres();
        let server = database.server.as_ref().unwrap();
        let mut connection = database.connect();

        insert(server, "same", 3 * ROWS_PER_SWEEP, &format!("{START} - 1"));
        sweep_all(&mut connection, &database);
        assert_eq!(count_rows(server, "same"), "0");

        insert(server, "released", 2 * ROWS_PER_SWEEP, "0");
        insert(server, "passed", 10, &format!("{START} - 1000"));
        sweep_all(&mut connection, &database);
        assert_eq!(count_rows(server, "released"), "0");

        database.advance(Duration::from_hours(24));
        sweep_all(&mut connection, &database);
        assert_eq!(count_rows(server, "passed"), "0");
    }
}
