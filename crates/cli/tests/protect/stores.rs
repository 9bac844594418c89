//! `protect` connects to the store, and so finds the mistakes that Envoy would find only with
//! payments.

use testkit::cli::Cli;
use testkit::{Port, RedisCluster, RedisServer, exit};

use super::{Folder, without_writing};

#[test]
fn a_store_that_does_not_answer_is_an_error_whose_remedy_works() {
    let closed = Port::new();
    let address = closed.addr();

    for settings in [
        format!("store: redis://{address}"),
        format!("store: redis://{address}\n  store_service: 127.0.0.1:9000"),
        format!("store: postgres://shop@{address}/payments"),
    ] {
        let folder = Folder::new(&[&settings]);

        let ended = without_writing(&folder, || folder.run("protect"))
            .expect(exit::UNREACHABLE, "pass --offline");

        // The message names no flag that `protect` doesn't have.
        assert!(!ended.err.contains("--redis"), "{ended:?}");
        folder.protect_offline().expect(0, "wrote protected.yaml");
    }
}

#[test]
fn protect_logs_in_with_only_the_credentials_that_envoy_has() {
    let redis = RedisServer::start_with(&["--requirepass", "s3cret", "--maxmemory", "100mb"]);
    let store = format!("store: {}", redis.url());
    let folder = Folder::new(&[&store]);

    assert_the_password_variable_is_ignored(&folder);

    folder.edit(
        "idempotency.yaml",
        &store,
        &format!("{store}\n  store_password_file: password"),
    );
    assert_each_faulty_password_file_is_refused(&folder);

    folder.0.put("password", "s3cret");
    // `protect` prints the `maxmemory` of Redis, which it can only read after a login.
    folder
        .run("protect")
        .expect(0, "(limited by maxmemory of Redis)");
    assert!(!folder.text("protected.yaml").contains("s3cret"));
}

/// Envoy doesn't read `REDIS_PASSWORD`, so `protect` must not log in with it either.
fn assert_the_password_variable_is_ignored(folder: &Folder) {
    Cli::new(&["protect"])
        .current_dir(folder.0.path())
        .env("REDIS_PASSWORD", "s3cret")
        .run()
        .expect(
            exit::UNREACHABLE,
            "specify that file as envoy.store_password_file",
        );
}

/// The file is missing, has a wrong password, or ends with a line break.
fn assert_each_faulty_password_file_is_refused(folder: &Folder) {
    folder
        .run("protect")
        .expect(exit::USAGE, "write the password into that file");
    folder.0.put("password", "wrong");
    folder
        .run("protect")
        .expect(exit::UNREACHABLE, "the user or the password is refused");
    // Envoy would send the line break too.
    folder.0.put("password", "s3cret\n");
    folder
        .run("protect")
        .expect(exit::USAGE, "password ends with a line break");
}

#[tokio::test]
async fn a_redis_cluster_must_be_called_one() {
    let cluster = RedisCluster::start(&[]).await;
    let store = format!("store: redis://{}", cluster.addrs()[0]);
    let folder = Folder::new(&[&store]);

    folder
        .run("protect")
        .expect(exit::USAGE, "add `cluster: true`");

    folder.edit(
        "idempotency.yaml",
        &store,
        &format!("{store}\n  cluster: true"),
    );
    // The cluster has replicas.
    folder.run("protect --allow store-replica").expect(0, "");
    // This is Envoy's type for a Redis Cluster.
    assert!(
        folder
            .text("protected.yaml")
            .contains("envoy.clusters.redis")
    );
    folder.run("list").expect(0, "0 of 0 records");
}
