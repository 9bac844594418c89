//! The README's table, row by row: `idempotency run` with the file of `init`, on a real Envoy and each store that needs no other program.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, missing_docs)]

use std::net::TcpStream;
use std::process::Command;

use tempfile::TempDir;
use testkit::process::run;
use testkit::{
    Behaviour, Client, Origin, PATIENCE, Pending, Port, Process, Protocol, Redis, Reply, Request, Response,
    envoy, eventually, new_payment, poll_until, refusal, send_once, unique_key,
};

const COMMAND: &str = env!("CARGO_BIN_EXE_idempotency");
/// The table's minutes as seconds, on the paths of the cases that wait for them.
const SHORT_TIMES: &str = "rules:
- { name: waits, match: { path: { prefix: /waits } }, wait_timeout: 1s }
- { name: hangs, match: { path: { prefix: /hangs } }, execute_timeout: 1s, respond_timeout: 500ms }
- { name: crash, match: { path: { prefix: /crash } }, lock_ttl: 4s, wait_timeout: 1s }
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_holds_on_shared_data_until_a_restart() {
    let (mut shop, origin) = Shop::open("").await;
    shop.assert_rows_without_a_crash(&origin).await;
    let (key, request) = new_payment("/pay");
    assert!(shop.ask(&request).await.ran());
    shop.crash().await;
    // The README names this limit.
    assert!(shop.ask(&request).await.ran());
    assert_eq!(origin.executions_of(&key), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_holds_on_redis() {
    let redis = Redis::start().await;
    let (mut shop, origin) = Shop::open(&format!("store: redis://{}", redis.addr())).await;
    shop.assert_rows_without_a_crash(&origin).await;
    shop.assert_crash_runs_nothing_again(&origin).await;

    let (key, request) = new_payment("/pay");
    redis.pause();
    assert_eq!((shop.ask(&request).await.status, origin.executions_of(&key)), (503, 0));
    redis.resume();
    assert!(shop.ask_while(&request, &[409, 503]).await.ran());
    assert_eq!(origin.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_holds_on_sqlite() {
    let (mut shop, origin) = Shop::open("store: records.db").await;
    shop.assert_rows_without_a_crash(&origin).await;
    shop.assert_crash_runs_nothing_again(&origin).await;
}

/// The command, in a folder with its file.
struct Shop {
    process: Process,
    port: Port,
    folder: TempDir,
}

impl Shop {
    /// `store` replaces that line of the file. The service starts last, after a request that could not reach it.
    async fn open(store: &str) -> (Self, Origin) {
        let (folder, port, service) = (tempfile::tempdir().unwrap(), Port::new(), Port::new());
        let mut init = Command::new(COMMAND);
        init.args(["init", "--scope", "header:x-account-id", "--listen", &port.addr().to_string()]);
        run(init.args(["--upstream", &format!("http://{}", service.addr())]).current_dir(&folder));
        let file = folder.path().join("idempotency.yaml");
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains("store: \"records.db\""), "{text}");
        std::fs::write(file, text.replace("store: \"records.db\"", store).replace("rules:\n", SHORT_TIMES))
            .unwrap();
        let shop = Self { process: start(&folder).await, port, folder };

        let (key, request) = new_payment("/pay");
        assert_eq!(shop.ask(&request).await.status, 503);
        let origin = Origin::start_at(service.addr()).await;
        assert!(shop.ask_while(&request, &[503]).await.ran());
        assert_eq!(origin.executions_of(&key), 1);
        (shop, origin)
    }

    async fn assert_rows_without_a_crash(&self, origin: &Origin) {
        let (key, request) = new_payment("/gives-up");
        let barrier = origin.hold("/gives-up");
        self.begin(origin, &request).await.abort();
        barrier.open();
        let replay = self.ask(&request).await;
        assert!(replay.is_replay() && replay.status == 200, "{replay:?}");

        for other in [
            Request::post("/other").body("amount=1"),
            Request::post("/gives-up?a=1").body("amount=1"),
            Request::post("/gives-up").body("amount=2"),
        ] {
            assert_eq!(self.ask(&other.key(&key)).await.kind(), refusal(422, "mismatch"));
        }
        assert_eq!(origin.executions_of(&key), 1);

        let (key, request) = new_payment("/waits");
        let barrier = origin.hold("/waits");
        let first = self.begin(origin, &request).await;
        assert_eq!(self.ask(&request).await.kind(), refusal(409, "in-flight"));
        let duplicate = self.begin(origin, &request).await;
        barrier.open();
        assert!(duplicate.finish().await.unwrap().replays(&first.finish().await.unwrap()));
        assert_eq!(origin.executions_of(&key), 1);

        for status in [429, 503] {
            let path = format!("/busy/{status}");
            origin.on(&path, Behaviour::Sequence(vec![Reply::status(status), Reply::echo(200)]));
            let (key, request) = new_payment(&path);
            assert_eq!(self.ask(&request).await.status, status);
            assert!(self.ask(&request).await.ran() && self.ask(&request).await.is_replay());
            assert_eq!(origin.executions_of(&key), 2);
        }

        origin.respond("/fails", Reply::status(500)).respond("/resets", Reply::hang_up()).hold("/hangs");
        for path in ["/fails", "/resets", "/hangs"] {
            let (key, request) = new_payment(path);
            assert!(self.ask(&request).await.status >= 500, "{path}");
            assert_eq!(
                (self.ask_while(&request, &[409]).await.status, origin.executions_of(&key)),
                (424, 1),
                "{path}"
            );
        }
    }

    async fn assert_crash_runs_nothing_again(&mut self, origin: &Origin) {
        let ((paid_key, paid), (key, running)) = (new_payment("/pay"), new_payment("/crash"));
        let first = self.ask(&paid).await;
        origin.hold("/crash");
        let _pending = self.begin(origin, &running).await;
        self.crash().await;
        assert!(self.ask(&paid).await.replays(&first));
        assert_eq!(self.ask_while(&running, &[409]).await.status, 424);
        assert_eq!((origin.executions_of(&paid_key), origin.executions_of(&key)), (1, 1));
    }

    async fn crash(&mut self) {
        self.process.kill();
        eventually("Envoy ends", async || TcpStream::connect(self.port.addr()).is_err()).await;
        self.process = start(&self.folder).await;
    }

    async fn ask(&self, request: &Request) -> Response {
        send_once(self.port.addr(), Protocol::Http1, request).await.unwrap()
    }

    /// Retries while the response has one of these statuses.
    async fn ask_while(&self, request: &Request, statuses: &[u16]) -> Response {
        let is_final = |response: &Response| !statuses.contains(&response.status);
        poll_until(PATIENCE, "a final response", async || Some(self.ask(request).await).filter(is_final))
            .await
    }

    /// Sends a request, and returns once the service is executing its key.
    async fn begin(&self, origin: &Origin, request: &Request) -> Pending {
        let pending = Client::connect(self.port.addr(), Protocol::Http1).await.start(request).await.unwrap();
        origin.wait_executions_of(request.value("idempotency-key").unwrap(), 1, PATIENCE).await;
        pending
    }
}

async fn start(folder: &TempDir) -> Process {
    let mut command = Command::new(COMMAND);
    // A command that is killed leaves its temporary files behind.
    command
        .args(["run", "--json"])
        .current_dir(folder)
        .env_clear()
        .env("TMPDIR", folder.path())
        .env("ENVOY_PATH", envoy::binary());
    let mut process = Process::start(command, folder.path().join(unique_key()));
    eventually("the command listens", async || {
        assert!(process.exited().is_none(), "{}", process.output());
        !process.events("listening").is_empty()
    })
    .await;
    process
}
