//! An Envoy that compiles the filter has opened its admin interface, but doesn't answer there.

use testkit::envoy::binary;
use testkit::{Process, Redis, START_PATIENCE};
use tokio::net::{TcpListener, TcpStream};

use super::{Shop, ready, stop, wait_for_output};

/// Starts the real Envoy once the file `go` exists.
const HELD_ENVOY: &str = r#"#!/bin/sh
[ "$1" = --version ] || until [ -e go ]; do sleep 0.05; done
exec "$ENVOY" "$@"
"#;

async fn accept(listener: &TcpListener) -> TcpStream {
    let accepted = tokio::time::timeout(START_PATIENCE, listener.accept()).await;
    accepted.expect("a connection in time").unwrap().0
}

fn spawn_with_held_envoy(shop: &Shop) -> Process {
    let envoy = shop.folder.0.put_program("envoy", HELD_ENVOY);

    let mut command = shop.command(&[]);
    command.env("ENVOY", binary()).env("ENVOY_PATH", envoy);
    shop.spawn(command)
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_not_ready_while_envoy_does_not_answer() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let run = spawn_with_held_envoy(&shop);
    wait_for_output(&run, " with protected.yaml").await;

    // `run` opens a second connection once its first question has timed out.
    let silent = TcpListener::bind(shop.admin.addr()).await.unwrap();
    let first = accept(&silent).await;
    let second = accept(&silent).await;
    drop((silent, first, second));
    shop.folder.0.put("go", "");

    let run = ready(run).await;
    assert!(shop.pay("order-1").await.ran());
    assert_eq!(shop.service.executions_of("order-1"), 1);
    let log = stop(run).await;
    assert!(!log.contains("a drain of this Envoy would fail"), "{log}");
}
