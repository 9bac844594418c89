//! The README's table "What a retry gets", row by row.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::{
    Behaviour, Client, FakeService, PATIENCE, Pending, Protocol, Reply, Request, Response,
    new_payment, poll_until, refusal, send_once,
};

/// The table's minutes as seconds: three rules for the paths of the rows that wait for them. They
/// are JSON and YAML.
pub const SHORT_TIMES: [&str; 3] = [
    r#"{ "name": "waits", "match": { "path": { "prefix": "/waits" } }, "wait_timeout": "1s", "wait_for_service": "500ms" }"#,
    r#"{ "name": "hangs", "match": { "path": { "prefix": "/hangs" } }, "execute_timeout": "1s", "respond_timeout": "500ms" }"#,
    r#"{ "name": "crash", "match": { "path": { "prefix": "/crash" } }, "lock_ttl": "4s", "wait_timeout": "1s" }"#,
];

/// A client whose requests go to each of the proxies in turn.
pub struct Table {
    proxies: Vec<SocketAddr>,
    sent: AtomicUsize,
    authorization: Option<String>,
}

impl Table {
    pub fn new(proxies: &[SocketAddr]) -> Self {
        Self {
            proxies: proxies.to_vec(),
            sent: AtomicUsize::new(0),
            authorization: None,
        }
    }

    pub fn authorization(self, value: &str) -> Self {
        Self {
            authorization: Some(value.to_owned()),
            ..self
        }
    }

    /// Starts the service, after a request that could not reach it.
    pub async fn start_service(&self, service: SocketAddr) -> FakeService {
        let (key, request) = new_payment("/waits/for-service");
        assert_eq!(self.ask(&request).await.status, 503);
        let fake_service = FakeService::start_at(service).await;
        assert!(self.ask_while(&request, &[409, 503]).await.ran());
        assert_eq!(fake_service.executions_of(&key), 1);
        fake_service
    }

    pub async fn assert_rows_without_a_crash(&self, fake_service: &FakeService) {
        let (key, request) = new_payment("/gives-up");
        let barrier = fake_service.hold("/gives-up");
        self.begin(fake_service, &request).await.abort();
        barrier.open();
        let replay = self.ask(&request).await;
        assert!(replay.is_replay() && replay.status == 200, "{replay:?}");

        for other in [
            Request::post("/other").body("amount=1"),
            Request::post("/gives-up?a=1").body("amount=1"),
            Request::post("/gives-up").body("amount=2"),
        ] {
            assert_eq!(
                self.ask(&other.key(&key)).await.kind(),
                refusal(422, "mismatch")
            );
        }
        assert_eq!(fake_service.executions_of(&key), 1);

        let (key, request) = new_payment("/waits");
        let barrier = fake_service.hold("/waits");
        let first = self.begin(fake_service, &request).await;
        assert_eq!(self.ask(&request).await.kind(), refusal(409, "in-flight"));
        let duplicate = self.begin(fake_service, &request).await;
        barrier.open();
        assert!(
            duplicate
                .finish()
                .await
                .unwrap()
                .replays(&first.finish().await.unwrap())
        );
        assert_eq!(fake_service.executions_of(&key), 1);

        for status in [429, 503] {
            let path = format!("/busy/{status}");
            fake_service.on(
                &path,
                Behaviour::Sequence(vec![Reply::status(status), Reply::echo(200)]),
            );
            let (key, request) = new_payment(&path);
            assert_eq!(self.ask(&request).await.status, status);
            assert!(self.ask(&request).await.ran() && self.ask(&request).await.is_replay());
            assert_eq!(fake_service.executions_of(&key), 2);
        }

        fake_service
            .respond("/fails", Reply::status(500))
            .respond("/resets", Reply::hang_up())
            .hold("/hangs");
        for path in ["/fails", "/resets", "/hangs"] {
            let (key, request) = new_payment(path);
            assert!(self.ask(&request).await.status >= 500, "{path}");
            assert_eq!(
                (
                    self.ask_while(&request, &[409]).await.status,
                    fake_service.executions_of(&key)
                ),
                (424, 1),
                "{path}"
            );
        }
    }

    /// `crash` kills every proxy, and starts it again.
    pub async fn assert_crash_runs_nothing_again(
        &self,
        fake_service: &FakeService,
        crash: impl AsyncFnOnce(),
    ) {
        let ((paid_key, paid), (key, running)) = (new_payment("/pay"), new_payment("/crash"));
        let first = self.ask(&paid).await;
        fake_service.hold("/crash");
        let _pending = self.begin(fake_service, &running).await;
        crash().await;
        assert!(self.ask_while(&paid, &[503]).await.replays(&first));
        assert_eq!(self.ask_while(&running, &[409, 503]).await.status, 424);
        assert_eq!(
            (
                fake_service.executions_of(&paid_key),
                fake_service.executions_of(&key)
            ),
            (1, 1)
        );
    }

    pub async fn ask(&self, request: &Request) -> Response {
        send_once(self.next_proxy(), Protocol::Http1, &self.signed(request))
            .await
            .unwrap()
    }

    /// Retries while the response has one of these statuses.
    pub async fn ask_while(&self, request: &Request, statuses: &[u16]) -> Response {
        let is_final = |response: &Response| !statuses.contains(&response.status);
        poll_until(PATIENCE, "a final response", async || {
            Some(self.ask(request).await).filter(is_final)
        })
        .await
    }

    /// Sends a request, and returns once the service is executing its key.
    async fn begin(&self, fake_service: &FakeService, request: &Request) -> Pending {
        let pending = Client::connect(self.next_proxy(), Protocol::Http1)
            .await
            .start(&self.signed(request))
            .await
            .unwrap();
        fake_service
            .wait_executions_of(request.value("idempotency-key").unwrap(), 1, PATIENCE)
            .await;
        pending
    }

    fn next_proxy(&self) -> SocketAddr {
        self.proxies[self.sent.fetch_add(1, Ordering::Relaxed) % self.proxies.len()]
    }

    fn signed(&self, request: &Request) -> Request {
        self.authorization
            .iter()
            .fold(request.clone(), |request, value| {
                request.header("authorization", value)
            })
    }
}
