//! What 0.12.0 was the first to store: `.last-served/`, where `run` keeps a copy of the last output
//! of `protect` that has served.
//!
//! The fixture has that folder, and the two files from which the release made the output.

use std::net::TcpListener;
use std::process::Command;

use testkit::files::{read, sample_bootstrap};
use testkit::manifests::edit;
use testkit::*;

use crate::build::{Build, VERSIONS, prepared};
use crate::fixture::{SINCE_0_12_0, fixture};
use crate::folder::Folder;

const BOOTSTRAP: &str = "envoy.yaml";

/// The folder of a user's own Envoy, and the servers that its files name.
struct Shop {
    folder: Folder,
    ingress: Port,
    service: FakeService,
    redis: Redis,
}

impl Shop {
    async fn new() -> Self {
        let durable = Redis::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
        let (redis, service) = tokio::join!(durable, FakeService::start());
        let ingress = Port::new();

        let mut folder = Folder::new();
        folder.add_port("$INGRESS_PORT", ingress.number());
        folder.add_port("$SERVICE_PORT", service.addr().port());
        folder.add_port("$REDIS_PORT", redis.addr().port());

        Self {
            folder,
            ingress,
            service,
            redis,
        }
    }

    fn command(&self, build: Build, line: &str) -> Command {
        let mut command = prepared(build, self.folder.path(), line);
        command
            .env("ENVOY_PATH", envoy::binary())
            .env("TMPDIR", self.folder.path());
        command
    }

    /// Replaces a port in the user's bootstrap.
    fn move_port(&self, from: u16, to: u16) {
        let field = |port: u16| format!("port_value: {port} ");
        let bootstrap = read(self.folder.path().join(BOOTSTRAP));

        let moved = edit(&bootstrap, &field(from), &field(to));
        self.folder.scratch.put(BOOTSTRAP, &moved);
    }

    /// Runs Envoy until a payment has run once and was replayed. Returns what `run` has printed.
    async fn serve_a_payment(&self, build: Build) -> String {
        let command = self.command(build, "run -- --concurrency 1");
        let mut run = Process::start(command, self.folder.path().join("run.log"));
        poll_until(START_PATIENCE, "Envoy is ready", async || {
            assert!(run.exited().is_none(), "{}", run.output());
            run.output().contains("ready: ").then_some(())
        })
        .await;

        let (key, payment) = new_payment("/payments");
        let pay = async || {
            let is_final = |response: &Response| response.status != 503;
            let addr = self.ingress.addr();
            retry_until(addr, Protocol::Http1, &payment, is_final)
                .await
                .0
        };
        let first = pay().await;
        assert!(first.ran(), "{first:?}");
        assert!(pay().await.replays(&first));
        assert_eq!(self.service.executions_of(&key), 1);

        run.terminate();
        assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
        run.output()
    }

    /// Follows the guide to one's own Envoy, and saves the files.
    async fn record(&self, build: Build) -> String {
        self.folder.scratch.put(BOOTSTRAP, &sample_bootstrap());
        self.move_port(10000, self.ingress.number());
        self.move_port(3000, self.service.addr().port());

        let init = format!(
            "init --envoy {BOOTSTRAP} --scope header:x-account-id --path /payments --store redis://{}",
            self.redis.addr()
        );
        process::run(&mut self.command(build, &init));
        process::run(&mut self.command(build, "protect"));
        self.serve_a_payment(build).await;

        let mut paths = self.folder.files_in(".last-served", "");
        paths.extend([BOOTSTRAP, "idempotency.yaml"].map(|name| self.folder.path().join(name)));
        self.folder.save(&paths)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_output_that_does_not_start_gives_way_to_the_one_that_a_release_has_served() {
    let record = async |build| Shop::new().await.record(build).await;

    for version in &VERSIONS[SINCE_0_12_0] {
        let files = fixture(version, "last-served", record).await;
        let shop = Shop::new().await;
        shop.folder.restore(&files);

        // From here on, only the release's copy has the port at which the payment arrives.
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        shop.move_port(shop.ingress.number(), taken.local_addr().unwrap().port());
        process::run(&mut shop.command(Build::Today, "protect --offline"));

        let log = shop.serve_a_payment(Build::Today).await;
        assert!(log.contains("the last output that has served"), "{log}");
    }
}
