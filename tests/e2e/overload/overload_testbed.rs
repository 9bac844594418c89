//! What is under test: an Envoy with one worker, a wire to its Redis, a second Envoy, the service
//! and the clients.
//!
//! The first Envoy is the front. The wire is a network path that a test can slow down or stall. The
//! second Envoy exists only with Redis, and shows what the front has written there.

use std::net::SocketAddr;
use std::time::Instant;

use serde_json::{Value, json};
use testkit::envoy::Builder;
use testkit::process::allow_open_files;
use testkit::*;
use tokio::sync::{Mutex, MutexGuard};

use super::clients::{Burst, Clients, Crowd, DRAIN_TIME, Flaw, Outcome};
use super::service::{Payment, SMALL, Service};
use super::storage::{Kind, Storage};

/// The timeouts of `envoy/redis.yaml` and `envoy/redis-cluster.yaml`.
const SHIPPED: Pace = Pace {
    timeout: "250ms",
    op_timeout: "0.1s",
};
const SHIPPED_FOR_CLUSTER: Pace = Pace {
    timeout: "400ms",
    op_timeout: "0.1s",
};

/// A testbed takes the whole machine.
static MACHINE: Mutex<()> = Mutex::const_new(());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Execution {
    Inline,
    Detached,
}

pub struct OverloadTestbed {
    /// The Envoy that gets the load.
    pub front: Envoy,
    /// It reaches one server without the wire. A cluster announces the same addresses to both
    /// Envoys.
    pub second: Option<Envoy>,
    pub service: Service,
    pub storage: Storage,
    pub wire: Wire,
    pub clients: Clients,
    /// The resident memory of `front` before any load.
    pub idle_bytes: u64,
    pub plugin: Value,
    _machine: MutexGuard<'static, ()>,
}

impl OverloadTestbed {
    /// `settings` are merged into a plugin configuration that has only the required ones. The wire
    /// begins without a limit.
    pub async fn start(kind: Kind, execution: Execution, settings: Value) -> OverloadTestbed {
        let machine = MACHINE.lock().await;
        allow_open_files(4096);
        let clients = Clients::default();
        let service = Service::start(clients.ledger.clone()).await;
        let mut wire = Wire::new(Speed::UNLIMITED);
        let storage = Storage::start(kind, &mut wire).await;

        let mut plugin = plugin(kind, execution);
        deep_merge(&mut plugin, &settings);
        // `number` says which Envoy this is, since the environment may ask for the native module in
        // each.
        let start = |number: usize, redis: &[SocketAddr]| {
            let builder = envoy(&service, execution)
                .plugin(plugin.clone())
                .native(native::is_asked_for(number));
            match kind {
                Kind::Embedded => builder.start(),
                Kind::Server => linked(builder, redis[0], SHIPPED).start(),
                Kind::Cluster => linked_to_cluster(builder, redis, SHIPPED_FOR_CLUSTER).start(),
            }
        };
        let direct: Vec<_> = storage.nodes.iter().map(Redis::addr).collect();
        let (front, second) = tokio::join!(start(0, &storage.over_wire), async {
            if kind == Kind::Embedded {
                None
            } else {
                Some(start(1, &direct).await)
            }
        });

        for node in storage.nodes.iter().filter(|_| kind == Kind::Cluster) {
            node.wait_reply("CLUSTER INFO", "cluster_state:ok").await;
        }
        let envoys = second.iter().chain([&front]);
        all_at_once(envoys.map(|envoy| warm_up(envoy, &clients))).await;
        clients.forget();
        let idle_bytes = front.rss_bytes();

        OverloadTestbed {
            front,
            second,
            service,
            storage,
            wire,
            clients,
            idle_bytes,
            plugin,
            _machine: machine,
        }
    }

    /// The second Envoy, or the only one.
    pub fn other(&self) -> &Envoy {
        self.second.as_ref().unwrap_or(&self.front)
    }

    /// Executes payments through the other Envoy, and waits until their records are written.
    pub async fn complete(&self, payments: &[Payment]) {
        for some in payments.chunks(8) {
            let outcomes = self
                .clients
                .start(self.other().addr(), some, PATIENCE)
                .finish()
                .await;
            assert_eq!(
                outcomes,
                [(Outcome::Ran, some.len())].into(),
                "before any load"
            );
        }
        self.other().settled().await;
    }

    /// Sends held payments to the front, and returns when the service has them all.
    pub async fn begin(&self, payments: &[Payment]) -> Crowd {
        let crowd = self.clients.start(self.front.addr(), payments, PATIENCE);
        for payment in payments {
            eventually("a payment runs", async || {
                self.service.executions_of(payment) > 0
            })
            .await;
        }
        crowd
    }

    /// Opens a connection to the front for each request, and waits until Envoy has accepted them.
    pub async fn prepare(&self, requests: Vec<(Payment, Flaw)>) -> Burst {
        const ACCEPTED: &str = "listener.main.downstream_cx_total";
        let expected = self.front.stat(ACCEPTED).await + requests.len() as u64;
        let burst = Burst::prepare(&self.clients, self.front.addr(), requests).await;
        self.front.wait_stat(ACCEPTED, expected, PATIENCE).await;
        burst
    }
}

/// Replaces the filter with one that differs only in a text.
pub async fn push(envoy: &mut Envoy, plugin: &Value, clients: &Clients) {
    let number = clients.log().pushes.len();
    let mut plugin = plugin.clone();
    plugin["problem_type_base"] = json!(format!("urn:push-{number}:problems/"));
    clients.log().pushes.push((Instant::now(), None));
    envoy
        .reload_listener(plugin)
        .await
        .expect("an accepted configuration");
    clients.log().pushes[number].1 = Some(Instant::now());
}

/// Adds the record format of new installations to the settings of a testbed on Redis.
pub fn compact(mut settings: Value) -> Value {
    deep_merge(
        &mut settings,
        &json!({"store": {"redis": {"format": "compact"}}}),
    );
    settings
}

/// The store's settings in `envoy/redis-cluster.yaml`. The native module needs none.
pub fn shipped_for_cluster() -> Value {
    if native::is_asked_for(0) {
        return json!({});
    }
    json!({"store": {"redis": {"timeout": SHIPPED_FOR_CLUSTER.timeout, "streams": 16}}})
}

/// Two rules cover everything: duplicates wait below `/wait/`, and get 409 elsewhere.
fn plugin(kind: Kind, execution: Execution) -> Value {
    let store = match kind {
        Kind::Embedded => json!({"shared_data": {}}),
        Kind::Server | Kind::Cluster => json!({"redis": {"cluster": "redis-link"}}),
    };
    let mut plugin = json!({
        "store": store,
        "defaults": {"scope": [{"header": "x-account-id"}]},
        "rules": [{"name": "wait", "match": {"path": {"prefix": "/wait/"}}, "in_flight": "wait"}, {"name": "pay"}],
    });
    if execution == Execution::Detached {
        let detached = json!({"execution": "detached", "execute_timeout": "40s"});
        deep_merge(
            &mut plugin,
            &json!({"execute_cluster": "idempotency-execute", "defaults": detached}),
        );
    }
    plugin
}

/// An Envoy with one worker, whose own limits and buffers don't get in the way of the load.
fn envoy(service: &Service, execution: Execution) -> Builder {
    let routes =
        vec![json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "35s"}})];
    // Envoy's own limit of 1,024 requests would refuse a part of each burst.
    let breakers =
        json!({"thresholds": [{"max_pending_requests": 10_000, "max_requests": 10_000}]});
    // With Envoy's large default window, its own buffers would hide the memory of the filter.
    let window = json!({"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
        "explicit_http_config": {"http2_protocol_options": {"initial_stream_window_size": 256 * 1024}},
    }});

    let builder = Envoy::builder()
        .workers(1)
        .drain_time_s(DRAIN_TIME.as_secs() as u32)
        // After a refusal that closes its connection, Envoy drops the response if the worker stays
        // busy for this long (1 s by default).
        .hcm_patch(json!({"delayed_close_timeout": "30s"}))
        .service_addr(service.addr())
        .service_http2(true)
        .cluster_patch(
            json!({"circuit_breakers": breakers, "typed_extension_protocol_options": window}),
        )
        .routes(routes.clone());
    if execution == Execution::Detached {
        with_execution(builder, &routes)
    } else {
        builder
    }
}

/// Waits until several payments in a row have run. Their records are not audited.
async fn warm_up(envoy: &Envoy, clients: &Clients) {
    let mut in_a_row = 0;
    poll_until(PATIENCE, "the store works", async || {
        let ran = clients
            .pay(envoy.addr(), &Payment::new("warm-up", SMALL))
            .await
            == Outcome::Ran;
        in_a_row = if ran { in_a_row + 1 } else { 0 };
        (in_a_row == 8).then_some(())
    })
    .await;
}
