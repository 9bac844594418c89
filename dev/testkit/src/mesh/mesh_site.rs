//! A payment service in a modelled mesh, and what must hold there whichever resources add the
//! filter.

use std::cell::Cell;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};

use crate::mesh::{self, Cluster, Proxy, REVOKED, Role, Workload};
use crate::{
    Barrier, Behaviour, FakeService, HeldRequest, PATIENCE, Protocol, Request, Response,
    all_at_once, ask, ask_until_decided, begin, documents_of, refusal, unique_key,
};

pub const HOST: &str = "payments.example.com";
pub const SERVICE: &str = "payments.default.svc.cluster.local";

const CLIENTS: usize = 16;
/// How many payments each client makes after a disturbance.
const AFTERWARDS: usize = 6;

pub struct Site {
    pub cluster: Cluster,
    pub service: FakeService,
}

/// The pods in front of the service, with the names of the guides.
pub fn workload(role: Role) -> Workload {
    match role {
        Role::Gateway => Workload::new(
            role,
            "istio-system",
            "public",
            json!({"istio": "ingressgateway"}),
        ),
        Role::Sidecar => Workload::new(role, "default", "payments", json!({"app": "payments"})),
        Role::Waypoint => Workload::waypoint("default", "waypoint", "payments"),
        Role::EnvoyGateway => Workload::new(role, "default", "eg", json!({})),
    }
}

pub fn resource(kind: &str, namespace: &str, name: &str, spec: Value) -> Value {
    json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}, "spec": spec})
}

pub fn secret(namespace: &str, name: &str, key: &str, value: &str) -> Value {
    json!({"kind": "Secret", "metadata": {"namespace": namespace, "name": name}, "stringData": {key: value}})
}

pub fn payment(key: &str) -> Request {
    Request::post(&format!("/payments/{key}"))
        .authority(HOST)
        .key(key)
        .body("amount=1")
}

impl Site {
    /// The service with its routes on both kinds of gateway, and nothing of the filter.
    pub async fn start() -> Site {
        let (mut cluster, service) = (Cluster::default(), FakeService::start().await);
        let gateway = json!({
            "listeners": [{"name": "http", "protocol": "HTTP", "port": 80}],
            "infrastructure": {"parametersRef": {"group": "gateway.envoyproxy.io", "kind": "EnvoyProxy", "name": "idempotency"}},
        });
        let route = json!({"parentRefs": [{"name": "eg"}], "rules": [{"backendRefs": [{"name": "payments", "port": 8080}]}]});
        cluster.apply([
            resource(
                "Service",
                "default",
                "payments",
                json!({"ports": [{"name": "http", "port": 8080}]}),
            ),
            resource("Gateway", "default", "eg", gateway),
            resource("HTTPRoute", "default", "payments", route),
        ]);

        let shipped = documents_of("envoy/istio/envoyfilter-embedded.yaml");
        cluster.apply(
            shipped
                .into_iter()
                .filter(|document| document["kind"] == "VirtualService"),
        );

        cluster.set_endpoints(SERVICE, &[service.addr()]);
        Site { cluster, service }
    }

    pub async fn pod(&self, workload: &Workload) -> Proxy {
        Proxy::start(&self.cluster, mesh::translate(&self.cluster, workload)).await
    }

    /// A payment runs once and is replayed, another body of its length is a mismatch, and a revoked
    /// grant ends the replays. The large one is above the buffers and windows that a control plane
    /// sets by itself.
    pub async fn assert_protects(&self, pod: &Proxy) {
        for (protocol, length) in Protocol::BOTH
            .into_iter()
            .flat_map(|protocol| [(protocol, 8), (protocol, 200_000)])
        {
            let (key, what) = (unique_key(), format!("{length} bytes over {protocol:?}"));
            let request = payment(&key).body(vec![b'1'; length]);
            let first = ask(pod, protocol, &request).await;
            assert!(first.ran(), "{what}: {first:?}");
            let (retry, _) = ask_until_decided(pod, protocol, &request).await;
            assert!(retry.replays(&first), "{what}: {retry:?}");

            let other = payment(&key).body([vec![b'1'; length - 1], vec![b'2']].concat());
            assert_eq!(
                ask(pod, protocol, &other).await.kind(),
                refusal(422, "mismatch"),
                "{what}"
            );

            let revoked = ask(pod, protocol, &payment(&key).header(REVOKED, "1")).await;
            assert_eq!(
                (revoked.status, revoked.text().as_str()),
                (403, "RBAC: access denied"),
                "{what}"
            );

            assert_eq!(self.service.executions_of(&key), 1, "{what}");
            assert_eq!(
                self.service
                    .executions(|seen| seen.path == request.path && seen.body == request.body),
                1,
                "{what}"
            );
        }

        // A GET without a key passes through.
        assert!(
            ask(
                pod,
                Protocol::Http1,
                &Request::get("/payments").authority(HOST)
            )
            .await
            .ran()
        );
    }

    /// The service holds the one execution until all duplicates were refused.
    pub async fn assert_race_runs_once(&self, pods: [&Proxy; 2]) {
        let key = unique_key();
        let request = payment(&key);
        let barrier = self.service.hold(&request.path);

        let mut answers: FuturesUnordered<_> = (0..CLIENTS)
            .map(|client| ask(pods[client % 2], Protocol::Http1, &request))
            .collect();
        for _ in 1..CLIENTS {
            assert_eq!(
                answers.next().await.expect("a duplicate").kind(),
                refusal(409, "in-flight")
            );
        }

        barrier.open();
        let first = answers.next().await.expect("the execution");
        for pod in pods {
            self.assert_replays(pod, &key, &first).await;
        }
    }

    pub async fn assert_replays(&self, pod: &Proxy, key: &str, first: &Response) {
        let (retry, _) = ask_until_decided(pod, Protocol::Http1, &payment(key)).await;
        assert!(
            first.ran() && retry.replays(first),
            "{first:?}, then {retry:?}"
        );
        assert_eq!(self.service.executions_of(key), 1);
    }

    /// A payment that has reached the service, which holds it.
    pub async fn running(&self, pod: &Proxy) -> HeldRequest {
        let (key, barrier) = (unique_key(), Barrier::new());
        let request = payment(&key);
        self.service
            .on(&request.path, Behaviour::first_waits(&barrier));
        let pending = begin(pod, Protocol::Http1, &request).await;
        barrier.wait_arrived(1, PATIENCE).await;
        HeldRequest {
            key,
            request,
            pending,
            barrier,
        }
    }

    /// Clients pay and retry on these pods during `disturbance`, and a while after it. Each payment
    /// must succeed and run once.
    pub async fn under_load(&self, pods: &[&Proxy], disturbance: impl Future<Output = ()>) {
        let is_over = Cell::new(false);
        let client = async |number: usize| {
            let mut left = AFTERWARDS;
            while left > 0 {
                left -= usize::from(is_over.get());
                let key = unique_key();
                let first = ask(pods[number % pods.len()], Protocol::Http1, &payment(&key)).await;
                assert!(first.ran(), "{first:?}: {}", first.text());
                self.assert_replays(pods[(number + 1) % pods.len()], &key, &first)
                    .await;
            }
        };

        let before = self.service.executions(|_| true);
        let disturb = async {
            crate::eventually("the load", async || {
                self.service.executions(|_| true) >= before + CLIENTS
            })
            .await;
            disturbance.await;
            is_over.set(true);
        };

        tokio::join!(all_at_once((0..CLIENTS).map(client)), disturb);
    }

    /// Stops `old` as a rollout does. New connections still reach it for a while, and a payment
    /// that it has begun must finish.
    pub async fn roll_out(&self, old: Proxy, other: &Proxy) {
        let running = self.running(&old).await;
        self.under_load(&[&old, other], old.drain()).await;
        let (key, _, first) = running.finish().await;
        crate::eventually("the pod has no connection to wait for", async || {
            old.open_connections().await == 0
        })
        .await;
        old.kill();
        self.assert_replays(other, &key, &first).await;
    }
}
