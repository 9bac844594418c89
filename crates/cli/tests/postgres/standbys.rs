//! Which readers of the WAL count as an asynchronous standby, for a user without special rights.
//! Waiting for one that is no standby would stop all commits.

use std::time::Duration;

use idempotency_sql_store::{Inspection, Location, Standbys};
use testkit::Postgres;
use testkit::postgres::program;
use testkit::process::Process;
use testkit::scratch::Scratch;

fn standbys(store: &str) -> Standbys {
    let location = Location::parse(store, "".as_ref()).unwrap();
    let Location::Postgres(server) = location else {
        panic!("{location} is no server");
    };
    let inspection = Inspection::open(&server, Duration::from_secs(20)).unwrap();
    inspection.standbys().unwrap()
}

#[test]
fn a_backup_an_archiver_and_a_logical_reader_are_no_standbys() {
    let primary = Postgres::start_with(&["wal_level=logical"]);
    let store = primary.create_ordinary_user();
    primary.sql("SELECT pg_create_logical_replication_slot('changes', 'test_decoding')");

    let folder = Scratch::new();
    std::fs::set_permissions(
        folder.path(),
        std::os::unix::fs::PermissionsExt::from_mode(0o777),
    )
    .unwrap();
    let read = |name: &str, arguments: &str, client: &str| {
        let url = format!("{}?application_name={client}", primary.url());
        let mut command = program(name, folder.path());
        command.args(arguments.split(' ')).args(["--dbname", &url]);
        Process::start(command, folder.path().join(format!("{client}.log")))
    };

    let backup = "--pgdata=backup --checkpoint=fast --max-rate=32k";
    let changes = "--slot=changes --start --file=-";
    let readers = [
        read("pg_basebackup", backup, "nightly"),
        read("pg_receivewal", "--directory=.", "pg_receivewal"),
        read("pg_recvlogical", changes, "debezium"),
    ];
    // The backup has two connections.
    primary.wait_for("(SELECT count(*) FROM pg_stat_replication WHERE state <> 'startup') = 4");
    assert_eq!(standbys(&store), Standbys::Safe);

    let _standby = primary.standby();
    assert_eq!(standbys(&store), Standbys::Asynchronous);

    primary.sql("REVOKE EXECUTE ON FUNCTION pg_stat_get_activity FROM PUBLIC");
    assert_eq!(standbys(&store), Standbys::Hidden);

    primary.set("synchronous_standby_names", "standby");
    assert_eq!(standbys(&store), Standbys::Safe);

    // The backup's second connection belongs to a child, which a kill would leave behind.
    readers[0].signal_children(libc::SIGKILL);
}
