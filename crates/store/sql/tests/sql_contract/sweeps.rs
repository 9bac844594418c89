//! A sweep of PostgreSQL resumes where the last one ended, and still deletes every expired row.

mod postgres {
    use std::ops::Range;
    use std::time::Duration;

    use idempotency::clock::Timestamp;
    use idempotency_sql_store::{Backend, Key, Swap};
    use testkit::{PATIENCE, Postgres};

    use crate::database::{Connection, Database, START};

    const ROWS_PER_SWEEP: usize = 256;
    const TAKE_SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1";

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

    /// Waits until the statistics have `deleted_rows`, and returns how many entries of the index of
    /// expiries were read. A connection reports its statistics at the latest when it ends.
    fn index_entries_read(server: &Postgres, deleted_rows: usize) -> usize {
        server.wait_for(&format!(
            "(SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'records') >= {deleted_rows}"
        ));
        server
            .sql("SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'records_by_expiry'")
            .parse()
            .unwrap()
    }

    /// Writes the rows that the release of these keys leaves.
    fn release(connection: &mut dyn Backend, numbers: Range<usize>) {
        let keys: Vec<_> = numbers
            .map(|number| Key::parse(format!("released{number:064x}").as_bytes()).unwrap())
            .collect();
        let empty_row = |key| Swap {
            key,
            expected: None,
            version: 1,
            expires: Timestamp::default(),
            open_since: None,
            head: Vec::new(),
            response: None,
        };
        let swaps: Vec<_> = keys.iter().map(empty_row).collect();
        connection.swap(&swaps, PATIENCE).unwrap();
    }

    #[test]
    fn a_sweep_does_not_reread_deleted_rows_during_a_long_transaction() {
        const ROWS: usize = 20_000;
        let database = Database::postgres();
        let server = database.server.as_ref().unwrap();
        insert(server, "row", ROWS, &format!("{START} + number"));
        let _backup = server.hold(TAKE_SNAPSHOT);

        // A thousand rows expire in each second.
        let mut connection = database.connect();
        for _ in 0..ROWS / 1000 {
            database.advance(Duration::from_secs(1));
            sweep_all(&mut connection, &database);
        }
        assert_eq!(count_rows(server, "row"), "0");

        drop(connection);
        let entries_read = index_entries_read(server, ROWS);
        assert!((ROWS..3 * ROWS).contains(&entries_read), "{entries_read}");
    }

    #[test]
    fn a_sweep_does_not_reread_all_released_keys_during_a_long_transaction() {
        const ROWS: usize = 2_000;
        const ROWS_PER_MINUTE: usize = 200;
        let database = Database::postgres();
        let server = database.server.as_ref().unwrap();
        // The planner would not use the index of a small table.
        insert(server, "live", 20_000, &format!("2 * {START} + number"));
        let _backup = server.hold(TAKE_SNAPSHOT);

        // A release takes its time from the server, so this test moves the store's own clock.
        let mut connection = database.location.connect(PATIENCE).unwrap();
        connection.read(&[]).unwrap();
        for first in (0..ROWS).step_by(ROWS_PER_MINUTE) {
            release(&mut *connection, first..first + ROWS_PER_MINUTE);
            server.sql("UPDATE idempotency_v1.clock SET correction = correction + 60000");
            let (_, now) = connection.read(&[]).unwrap();
            connection.sweep(now.store, ROWS_PER_SWEEP).unwrap();
        }
        assert_eq!(count_rows(server, "released"), "0");

        drop(connection);
        let entries_read = index_entries_read(server, ROWS);
        assert!((ROWS..2 * ROWS).contains(&entries_read), "{entries_read}");
    }

    #[test]
    fn a_new_connection_does_not_read_deleted_rows_during_a_long_transaction() {
        const ROWS: usize = 20_000;
        let database = Database::postgres();
        let server = database.server.as_ref().unwrap();
        insert(server, "swept", ROWS, &format!("{START} - 60000 - number"));
        insert(server, "missed", 10, &format!("{START} - 60000"));
        insert(server, "live", ROWS, &format!("{START} + number * 100"));
        let _backup = server.hold(TAKE_SNAPSHOT);

        // An earlier connection has swept and committed for a while.
        server.sql("DELETE FROM idempotency_v1.records WHERE key LIKE 'swept%'");
        server.sql(
            "DO 'BEGIN FOR number IN 1..2000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END'",
        );

        let mut connection = database.connect();
        sweep_all(&mut connection, &database);
        database.advance(Duration::from_secs(1));
        assert_eq!(connection.sweep(database.now(), ROWS_PER_SWEEP), Ok(10));

        drop(connection);
        let entries_read = index_entries_read(server, ROWS + 10);
        assert!((10..ROWS / 10).contains(&entries_read), "{entries_read}");

        database.advance(Duration::from_hours(24));
        sweep_all(&mut database.connect(), &database);
        assert_eq!(count_rows(server, "missed"), "0");
    }

    #[test]
    fn sweeps_delete_rows_with_equal_expiry_and_rows_behind_the_cursor() {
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
