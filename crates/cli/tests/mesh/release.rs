//! An installed release of the chart: its resources in the model of a mesh, and its store's pods as
//! processes.
//!
//! No cluster runs. The model translates the resources into Envoy's configuration as Istio or Envoy
//! Gateway would, and each proxy is a real Envoy. A `Role` is the kind of proxy. The chart's store
//! is the store service, here in front of a real Redis.

use serde_json::{Value, json};

use testkit::mesh::{self, Proxy, Role};
use testkit::mesh_site::{Site, secret, workload};
use testkit::store_service::StoreService;
use testkit::{Redis, Wasm, all_at_once, deep_merge, eventually};

use crate::dry_run::helm::{helm, output};

const PASSWORD: &str = "of-redis";
/// The proxies present it to the store service.
pub const TOKEN: &str = "the-token-that-the-proxies-present";
/// A stopping pod serves on for its drain time, until the proxies know that it is leaving. These
/// tests tell the proxies before SIGTERM, so a short time is enough.
const SHORT_DRAIN: &str = "100ms";

pub struct Release {
    pub site: Site,
    /// What is laid over the example.
    pub values: Value,
    role: Role,
    stores: Vec<StoreService>,
    _redis: Redis,
}

/// The manifests of a target's example with `values` laid over it, in the namespace of what it
/// protects.
pub fn render(role: Role, values: &Value) -> String {
    let target = match role {
        Role::Gateway => "istio-gateway",
        Role::Sidecar => "istio-sidecar",
        Role::Waypoint => "istio-waypoint",
        Role::EnvoyGateway => "envoy-gateway",
    };
    let mut command = helm("template", target);
    command.env("KUBECONFIG", "/dev/null").args([
        "--skip-tests",
        "--namespace",
        &workload(role).namespace,
    ]);
    output(&mut command, &values.to_string()).unwrap()
}

impl Release {
    /// Renders the role's example with `values`, adds the Secrets and the image that it names, and
    /// starts the store's two pods.
    pub async fn install(role: Role, mut values: Value) -> Release {
        let (mut site, redis) = (Site::start().await, Redis::start().await);
        redis
            .command(&format!("CONFIG SET requirepass {PASSWORD}"))
            .await;

        // The timeout tolerates a busy machine.
        let here = json!({"redis": {"url": format!("redis://{}", redis.addr())}, "filter": {"store": {"redis": {"timeout": "8s"}}}});
        deep_merge(&mut values, &here);

        let namespace = workload(role).namespace;
        site.cluster.apply_yaml(&render(role, &values));
        site.cluster.apply([
            secret(&namespace, "redis", "password", PASSWORD),
            secret(&namespace, "idempotency-store", "token", TOKEN),
            secret("envoy-gateway-system", "idempotency-store", "token", TOKEN),
        ]);
        site.cluster.push_image(
            concat!(
                "registry.example/envoy-idempotency:",
                env!("CARGO_PKG_VERSION")
            ),
            Wasm::Dist.path(),
        );

        let mut release = Release {
            site,
            values,
            role,
            stores: vec![],
            _redis: redis,
        };
        release.start_store().await;
        release
    }

    /// Starts the store's pods as the Deployment has them now, in place of any that run.
    pub async fn start_store(&mut self) {
        let replicas = self.deployment()["spec"]["replicas"].as_u64().unwrap();
        assert_eq!(replicas, 2);
        self.stores = all_at_once((0..replicas).map(|_| self.store_pod(Some(SHORT_DRAIN)))).await;

        let ready: Vec<_> = self.stores.iter().map(StoreService::addr).collect();
        let host = self.store_host();
        self.site.cluster.set_endpoints(&host, &ready);
    }

    /// Starts a proxy with all resources of the release.
    pub async fn pod(&self) -> Proxy {
        self.site.pod(&workload(self.role)).await
    }

    /// A proxy that starts while this resource is missing.
    pub async fn pod_without(&self, kind: &str, name: &str) -> Proxy {
        let mut cluster = self.site.cluster.clone();
        cluster.delete(kind, name);
        Proxy::start(&cluster, mesh::translate(&cluster, &workload(self.role))).await
    }

    /// Starts a proxy that also has these resources. Other proxies don't get them.
    pub async fn pod_with(&self, resources: Vec<Value>) -> Proxy {
        let mut cluster = self.site.cluster.clone();
        cluster.apply(resources);
        Proxy::start(&cluster, mesh::translate(&cluster, &workload(self.role))).await
    }

    /// Replaces each pod of the store under load. A payment that began before must finish.
    pub async fn roll_out_store(&mut self, pods: [&Proxy; 2]) {
        // A rollout starts a new pod before it stops an old one, and so does the loop below.
        assert_eq!(
            self.deployment()["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"],
            0
        );

        let (host, running) = (self.store_host(), self.site.running(pods[0]).await);
        for at in 0..self.stores.len() {
            let new = self.store_pod(None).await;
            let mut old = std::mem::replace(&mut self.stores[at], new);
            let ready: Vec<_> = self.stores.iter().map(StoreService::addr).collect();
            self.site.cluster.set_endpoints(&host, &ready);
            let replace = async {
                all_at_once(pods.map(|pod| pod.set_endpoints(&host, &ready))).await;
                assert!(old.stop().await.success(), "{}", old.log_text());
            };
            self.site.under_load(&pods, replace).await;
        }

        let (key, _, first) = running.finish().await;
        self.site.assert_replays(pods[1], &key, &first).await;
    }

    /// Runs the Deployment's container with its arguments and environment, but on free ports of
    /// this machine. Without `drain_time`, it keeps the chart's.
    async fn store_pod(&self, drain_time: Option<&str>) -> StoreService {
        let container = self.container();
        let arguments = container["args"]
            .as_array()
            .unwrap()
            .iter()
            .map(
                |argument| match argument.as_str().unwrap().split_once('=') {
                    Some((flag @ ("--listen" | "--admin-listen"), _)) => {
                        format!("{flag}=127.0.0.1:0")
                    }
                    Some((flag @ "--drain-time", own)) => {
                        format!("{flag}={}", drain_time.unwrap_or(own))
                    }
                    _ => argument.as_str().unwrap().to_owned(),
                },
            );

        let mut command = testkit::cli::command(&[]);
        command.args(arguments).env_clear();
        command.envs(
            self.site
                .cluster
                .environment(&container["env"], &workload(self.role).namespace),
        );
        let store = StoreService::spawn(command).await;

        for probe in ["livenessProbe", "readinessProbe"] {
            let path = container[probe]["httpGet"]["path"].as_str().unwrap();
            eventually(probe, async || store.admin_get(path).await.status == 200).await;
        }
        store
    }

    fn deployment(&self) -> &Value {
        let mut deployments = self.site.cluster.all("Deployment");
        deployments
            .find(|deployment| deployment["metadata"]["name"] == "idempotency-store")
            .unwrap()
    }

    fn container(&self) -> &Value {
        &self.deployment()["spec"]["template"]["spec"]["containers"][0]
    }

    /// The host of the Service that selects the Deployment's pods, and leads to the port on which
    /// they listen.
    fn store_host(&self) -> String {
        let service = self.site.cluster.service_of(self.deployment());
        let port = format!(":{}", service["spec"]["ports"][0]["targetPort"]);
        let mut arguments = self.container()["args"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(Value::as_str);
        assert!(
            arguments
                .any(|argument| argument.starts_with("--listen=") && argument.ends_with(&port))
        );
        mesh::host(service)
    }
}

/// An `EnvoyFilter`'s `spec` that merges `route` into all routes of this context.
pub fn route_patch(context: &str, route: &Value) -> Value {
    json!({"configPatches": [{
        "applyTo": "HTTP_ROUTE",
        "match": {"context": context},
        "patch": {"operation": "MERGE", "value": route},
    }]})
}
