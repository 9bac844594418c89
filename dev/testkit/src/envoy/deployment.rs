//! A deployment with each kind of store: one Envoy with the embedded store, or two Envoys on one
//! Redis.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::envoy::{Builder, Envoy};
use crate::link::Pace;
use crate::native;
use crate::wait::eventually;
use crate::{
    Barrier, Behaviour, Client, FakeService, PATIENCE, Pending, Protocol, Redis, Request, Response,
    poll_until, send_once, unique_key, with_link,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    SharedData,
    Redis,
}

impl Store {
    pub const EACH: [Store; 2] = [Store::SharedData, Store::Redis];
}

/// The plugin on a Redis reached through the link.
pub fn on_redis(mut plugin: Value, pace: Pace) -> Value {
    plugin["store"] = json!({"redis": {"cluster": "redis-link", "timeout": pace.timeout}});
    plugin
}

/// Adds a Redis link with the timeouts of `pace`.
pub fn linked(builder: Builder, redis: SocketAddr, pace: Pace) -> Builder {
    with_link(
        builder,
        redis,
        &json!({"settings": {"op_timeout": pace.op_timeout}}),
    )
}

pub struct Deployment {
    pub redis: Option<Redis>,
    pub service: FakeService,
    pub envoys: Vec<Envoy>,
}

impl Deployment {
    /// `change` is applied to each Envoy's options.
    pub async fn start(
        store: Store,
        plugin: Value,
        change: impl Fn(Builder) -> Builder,
    ) -> Deployment {
        let service = FakeService::start().await;
        let builder = |plugin| {
            change(
                Envoy::builder()
                    .workers(2)
                    .plugin(plugin)
                    .service_addr(service.addr()),
            )
        };

        match store {
            Store::SharedData => {
                let envoy = builder(plugin).start().await;
                Deployment {
                    redis: None,
                    service,
                    envoys: vec![envoy],
                }
            }
            Store::Redis => {
                let redis = Redis::start().await;
                let start = |number| {
                    let builder = builder(on_redis(plugin.clone(), Pace::PATIENT));
                    linked(
                        builder.native(native::is_asked_for(number)),
                        redis.addr(),
                        Pace::PATIENT,
                    )
                    .start()
                };
                let (one, two) = tokio::join!(start(0), start(1));
                Deployment {
                    redis: Some(redis),
                    service,
                    envoys: vec![one, two],
                }
            }
        }
    }

    pub fn first(&self) -> &Envoy {
        &self.envoys[0]
    }

    /// The other Envoy, where there are two.
    pub fn other(&self) -> &Envoy {
        self.envoys.last().expect("an Envoy")
    }

    /// Sums a metric over all Envoys.
    pub async fn metric(&self, name: &str) -> u64 {
        let mut sum = 0;
        for envoy in &self.envoys {
            sum += envoy.metric(name).await;
        }
        sum
    }

    pub async fn wait_metric(&self, name: &str, at_least: u64) {
        eventually(&format!("{name} >= {at_least}"), async || {
            self.metric(name).await >= at_least
        })
        .await;
    }

    /// Waits until no request is in flight and no write is pending, and checks that no internal
    /// error occurred.
    pub async fn settled(&self) {
        for envoy in &self.envoys {
            envoy.settled().await;
        }
        for name in ["unexpected_events", "host_errors"] {
            assert_eq!(self.metric(name).await, 0, "{name}");
        }
    }
}

/// Sends a request and returns the response.
pub async fn ask(envoy: &Envoy, proto: Protocol, request: &Request) -> Response {
    let answer = send_once(envoy.addr(), proto, request).await;
    answer.unwrap_or_else(|e| panic!("{proto:?} {} {}: {e:?}", request.method, request.path))
}

/// Sends a request without reading the response.
pub async fn begin(envoy: &Envoy, proto: Protocol, request: &Request) -> Pending {
    Client::connect(envoy.addr(), proto)
        .await
        .start(request)
        .await
        .expect("a connection")
}

/// A new key, and a payment with it.
pub fn new_payment(path: &str) -> (String, Request) {
    let key = unique_key();
    (key.clone(), Request::post(path).key(key).body("amount=1"))
}

/// Sends payments with new keys until the store accepts one. Returns its key and response.
pub async fn first_payment(envoy: &Envoy) -> (String, Response) {
    poll_until(PATIENCE, "the store works", async || {
        let (key, request) = new_payment("/pay");
        let answer = ask(envoy, Protocol::Http1, &request).await;
        (answer.status == 200).then_some((key, answer))
    })
    .await
}

/// Asserts that a retry immediately replays `first`, and that the key executed once.
pub async fn assert_replayed(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    request: &Request,
    first: &Response,
) {
    let retry = ask(envoy, proto, request).await;
    let what = format!("{proto:?} {}", request.path);
    assert!(
        !first.is_replay() && retry.replays(first),
        "{what}: {first:?}, then {retry:?}"
    );
    assert_eq!(
        service.executions_of(request.value("idempotency-key").expect("a key")),
        1,
        "{what}"
    );
}

/// Asserts that a new payment runs, and that its retry is replayed.
pub async fn assert_runs_once(envoy: &Envoy, service: &FakeService, path: &str) {
    let (_, request) = new_payment(path);
    let first = ask(envoy, Protocol::Http1, &request).await;
    assert!(first.ran(), "{first:?}");
    assert_replayed(envoy, service, Protocol::Http1, &request, &first).await;
}

/// Retries while the key is in flight. Returns the final response and the refusal count.
pub async fn ask_until_decided(
    envoy: &Envoy,
    proto: Protocol,
    request: &Request,
) -> (Response, usize) {
    retry_until(envoy.addr(), proto, request, |answer| {
        answer.kind() != (409, Some("in-flight".to_owned()))
    })
    .await
}

pub async fn retry_until(
    addr: SocketAddr,
    proto: Protocol,
    request: &Request,
    is_final: fn(&Response) -> bool,
) -> (Response, usize) {
    let mut refused = 0;
    let decided = poll_until(PATIENCE, "a final answer", async || {
        let answer = send_once(addr, proto, request).await;
        let answer = answer.unwrap_or_else(|e| panic!("{proto:?} {}: {e:?}", request.path));
        if is_final(&answer) {
            return Some(answer);
        }
        refused += 1;
        None
    })
    .await;
    (decided, refused)
}

/// A request whose first execution the service has begun, and holds. Later executions are answered
/// at once.
pub struct HeldRequest {
    pub key: String,
    pub request: Request,
    pub pending: Pending,
    pub barrier: Barrier,
}

impl HeldRequest {
    pub async fn start(
        envoy: &Envoy,
        service: &FakeService,
        proto: Protocol,
        path: &str,
    ) -> HeldRequest {
        let (key, barrier) = (unique_key(), Barrier::new());
        let path = format!("{path}/{key}");
        service.on(&path, Behaviour::first_waits(&barrier));
        let request = Request::post(&path).key(&key).body("amount=1");
        let pending = begin(envoy, proto, &request).await;
        barrier.wait_arrived(1, PATIENCE).await;
        HeldRequest {
            key,
            request,
            pending,
            barrier,
        }
    }

    /// Lets the service respond, and waits for the client's response.
    pub async fn finish(self) -> (String, Request, Response) {
        self.barrier.open();
        let answer = self.pending.finish().await.expect("an answer");
        assert!(answer.ran(), "{answer:?}");
        (self.key, self.request, answer)
    }

    /// The client disconnects.
    pub fn leave(self) -> (String, Request) {
        self.pending.abort();
        (self.key, self.request)
    }
}
