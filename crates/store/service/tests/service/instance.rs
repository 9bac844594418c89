//! Starts the service, and makes commands for it.

use std::net::SocketAddr;
use std::time::Duration;

use idempotency::config::ServerConfig;
use idempotency::store::redis::SCRIPTS;
use idempotency_redis_client::Redis;
use idempotency_store_service::{Limits, Settings, Store, serve};
use testkit::store_service::metric;
use testkit::{PATIENCE, eventually};
use tokio::net::TcpListener;

/// The store service, running in this process with the key prefix `idem:`.
pub struct Instance {
    pub addr: SocketAddr,
    admin: SocketAddr,
}

/// Bounds whose patience outlasts a busy machine.
pub fn patient() -> Limits {
    Limits {
        patience: PATIENCE,
        ..Limits::default()
    }
}

impl Instance {
    /// Starts it in front of this Redis.
    pub async fn start(redis: SocketAddr, limits: Limits) -> Self {
        Self::with_age(redis, limits, Duration::from_secs(3600)).await
    }

    /// Like `start`, but the service ends each connection after `max_connection_age`.
    pub async fn with_age(redis: SocketAddr, limits: Limits, max_connection_age: Duration) -> Self {
        let urls = vec![format!("redis://{redis}")];
        let redis = Redis::open(&ServerConfig {
            urls,
            sentinel: None,
            password_env: None,
            min_replicas: 0,
        })
        .unwrap();
        Self::serve(Store::Redis(redis), limits, max_connection_age).await
    }

    /// Starts it in front of any store, such as a database.
    pub async fn on(store: Store, limits: Limits) -> Self {
        Self::serve(store, limits, Duration::from_secs(3600)).await
    }

    async fn serve(store: Store, limits: Limits, max_connection_age: Duration) -> Self {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (listener, admin) = (bind().await, bind().await);
        let instance = Self {
            addr: listener.local_addr().unwrap(),
            admin: admin.local_addr().unwrap(),
        };
        let key_prefix = "idem:".to_owned();
        let settings = Settings {
            key_prefix,
            store_digest: String::new(),
            tokens: Vec::new(),
            drain_time: Duration::ZERO,
            max_connection_age,
            limits,
        };
        tokio::spawn(serve(
            listener,
            Some(admin),
            store,
            settings,
            Box::pin(std::future::pending()),
        ));
        instance
    }

    pub async fn metric(&self, series: &str) -> u64 {
        metric(self.admin, series).await
    }

    pub async fn wait_metric(&self, series: &str, value: u64) {
        eventually(&format!("{series} is {value}"), async || {
            self.metric(series).await == value
        })
        .await;
    }

    /// How often the service has refused something for this reason.
    pub async fn refusals(&self, reason: &str) -> u64 {
        self.metric(&format!("refusals_total{{reason=\"{reason}\"}}"))
            .await
    }
}

/// The claim of key `idem:{number}`, whose nonce is `number`, too.
pub fn claim(number: usize) -> Vec<String> {
    call(
        SCRIPTS.claim.source,
        number,
        // Owner, fingerprint and its version, lease, record's life, `on_abandoned`, rule, trace and
        // request.
        &[
            "owner", "print", "1", "60000", "60000", "retain", "rule", "", "",
        ],
    )
}

/// Completes what [`claim`] has claimed.
pub fn complete(number: usize, response: &str) -> Vec<String> {
    call(
        SCRIPTS.complete.source,
        number,
        &["owner", "print", "1", "1", "60000", response],
    )
}

/// A call of a script on key `idem:{number}`, with `number` as its nonce and no deadline.
fn call(source: &str, number: usize, arguments: &[&str]) -> Vec<String> {
    let (key, nonce, never) = (
        format!("idem:{number}"),
        number.to_string(),
        u64::MAX.to_string(),
    );
    ["EVAL", source, "1", &key, &nonce, &never]
        .iter()
        .chain(arguments)
        .map(|word| (*word).to_owned())
        .collect()
}

/// Asserts that this is the reply to `claim(number)`, by the nonce in its third line, and a
/// success.
#[track_caller]
pub fn assert_claimed(reply: &str, number: usize) {
    assert!(
        reply.lines().nth(2) == Some(&number.to_string()) && reply.contains("claimed"),
        "{number}: {reply}"
    );
}
