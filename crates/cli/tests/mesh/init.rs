//! `init --kubernetes` writes values that the chart takes as they are.

use std::fs;

use serde_json::{Value, json};
use testkit::cli::{Ended, run_in};
use testkit::files::project;
use testkit::merge::parse_yaml;
use testkit::mesh::Role;
use testkit::scratch::Scratch;
use testkit::{HeldRequest, Protocol, ask_until_decided, documents_of};

use crate::dry_run::helm::{CHART, output, tool};
use crate::release::Release;

const OPTIONS: &str =
    "--path /payments --registry registry.example --store postgres://shop@127.0.0.1:5432/payments";
const BY_TOKEN: &str = "--scope jwt:sub";
const NO_RULES: &str = "apiVersion: v1\nkind: List\nitems: []\nmetadata: { resourceVersion: '' }";

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: { name: payments, namespace: shop }
spec: { selector: { app: payments }, ports: [ { name: http, port: 8080 } ] }";
const DEPLOYMENT: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: { name: payments, namespace: shop, uid: 1f, resourceVersion: "7", generation: 2 }
spec:
  selector: { matchLabels: { app: payments, version: v1 } }
  template:
    metadata:
      labels: { app: payments, version: v1 }
      annotations: { proxy.istio.io/config: "concurrency: 2\nterminationDrainDuration: 10s\n" }
    spec:
      serviceAccountName: payments
      containers: [ { name: app, readinessProbe: {} }, { name: logs, lifecycle: { preStop: {} } } ]
status: { replicas: 2 }"#;
const ISTIO_GATEWAY: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: { name: ingress, namespace: istio-system }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  template:
    metadata: { labels: { istio: ingressgateway } }
    spec:
      serviceAccountName: ingress
      containers: [ { name: istio-proxy, args: [ proxy, router ], ports: [ { name: web, containerPort: 8080 } ] } ]
---
apiVersion: v1
kind: Service
metadata: { name: ingress, namespace: istio-system }
spec: { selector: { istio: ingressgateway }, ports: [ { port: 80, targetPort: web }, { port: 443, targetPort: 8443 } ] }";
const SERVERS: &str = "
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public, namespace: shop }
spec:
  selector: { istio: ingressgateway }
  servers:
  - { port: { number: 80, name: http, protocol: HTTP }, hosts: [ '*' ] }
  - { port: { number: 443, name: tls, protocol: HTTPS }, hosts: [ pay.example.com ], tls: { mode: SIMPLE } }
  - { port: { number: 443, name: blog, protocol: HTTPS }, hosts: [ blog.example.com ], tls: { mode: SIMPLE } }";
const ROUTES: &str = "
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: payments, namespace: shop }
spec: { hosts: [ pay.example.com ], gateways: [ public ], http: [ { route: [ { destination: { host: payments } } ] } ] }";
const HTTP_ROUTE: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: payments, namespace: shop }
spec: { parentRefs: [ { name: edge } ], hostnames: [ pay.example.com ], rules: [ { backendRefs: [ { name: payments } ] } ] }";

/// A Gateway of the Gateway API, with the Deployment that Istio makes for it.
fn gateway(class: &str) -> String {
    format!(
        "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{ name: edge, namespace: shop }}
spec: {{ gatewayClassName: {class}, listeners: [ {{ name: web, port: 443, protocol: HTTPS }} ] }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{ name: edge, namespace: shop }}
spec:
  template:
    metadata: {{ labels: {{ gateway.networking.k8s.io/gateway-name: edge }} }}
    spec: {{ terminationGracePeriodSeconds: 600, containers: [ {{ name: istio-proxy }} ] }}"
    )
}

struct Folder(Scratch);

impl Folder {
    fn init(documents: &[&str], options: &str) -> (Self, Ended) {
        let folder = Self(Scratch::new());
        folder.0.put("cluster.yaml", &documents.join("\n---\n"));
        let ended = folder.init_again(options);
        (folder, ended)
    }

    fn init_again(&self, options: &str) -> Ended {
        let line = format!("init --kubernetes cluster.yaml {options}");
        run_in(self.0.path(), &Vec::from_iter(line.split_whitespace()))
    }

    fn yaml(&self, name: &str) -> Value {
        parse_yaml(&fs::read_to_string(self.0.path().join(name)).unwrap())
    }

    /// Renders the chart with only these values, and checks the result as a pipeline does.
    fn checked_manifests(&self) -> String {
        let mut helm = tool("helm");
        helm.args([
            "template",
            "idempotency",
            "--no-hooks",
            "--values=values.yaml",
        ]);
        let manifests = output(helm.arg(project(CHART)).current_dir(self.0.path()), "").unwrap();

        let mut validate = testkit::cli::command(&["validate", "--strict", "-"]);
        for code in self.yaml("values.yaml")["allowWarnings"]
            .as_array()
            .unwrap()
        {
            validate.args(["--allow", code.as_str().unwrap()]);
        }
        let ended = validate
            .arg("--json")
            .stdin(fs::File::open(self.0.put("all.yaml", &manifests)).unwrap())
            .output();
        assert!(
            ended.as_ref().unwrap().status.success(),
            "{}",
            String::from_utf8_lossy(&ended.unwrap().stdout)
        );
        manifests
    }
}

fn written(documents: &[&str], options: &str) -> Folder {
    let (folder, ended) = Folder::init(documents, &format!("{OPTIONS} {options}"));
    ended.expect(0, "helm install");
    folder
}

#[test]
fn each_target_gets_its_values() {
    let (edge, waypoint) = (gateway("istio"), gateway("istio-waypoint"));
    let tables = [
        "edge-istio-autogenerated-k8s-gateway-web",
        "edge~istio-autogenerated-k8s-gateway~web",
    ];
    let tables = tables.map(|name| format!("https.443.default.{name}.shop"));

    for (documents, expected) in [
        (
            vec![SERVICE, DEPLOYMENT],
            json!({"target": "istio-sidecar", "selector": {"app": "payments"}, "serviceAccounts": ["payments"], "istio": null}),
        ),
        (
            vec![ISTIO_GATEWAY, SERVERS, ROUTES, SERVICE, DEPLOYMENT],
            json!({
                "target": "istio-gateway", "selector": {"istio": "ingressgateway"}, "serviceAccounts": ["ingress"],
                "hosts": ["pay.example.com"], "routeTable": ["http.8080", "https.443.tls.public.shop"],
            }),
        ),
        (
            vec![&edge, HTTP_ROUTE],
            json!({"target": "istio-gateway", "gateway": "edge", "routeTable": tables}),
        ),
        (
            vec![&waypoint, SERVICE],
            json!({"target": "istio-waypoint", "gateway": "edge", "services": ["payments"]}),
        ),
    ] {
        let folder = written(&documents, BY_TOKEN);
        let values = folder.yaml("values.yaml");

        for (name, value) in expected.as_object().unwrap() {
            assert_eq!(&values[name], value, "{name}");
        }
        folder.checked_manifests();
    }
}

#[test]
fn each_scope_and_store_passes_the_charts_checks() {
    for options in [
        "--scope authorization",
        "--scope cookie:session --mode shadow",
        "--scope shared --inline --rate 5",
    ] {
        written(&[SERVICE, DEPLOYMENT], options).checked_manifests();
    }

    let on_redis = "--path /payments --registry registry.example --store rediss://127.0.0.1:6379 --redis-ca ca.pem";
    let (folder, ended) = Folder::init(&[SERVICE, DEPLOYMENT], &format!("{on_redis} {BY_TOKEN}"));
    ended.expect(0, "ca.crt=ca.pem");
    assert!(folder.checked_manifests().contains("max_records: 1267200"));
}

#[test]
fn a_list_in_json_gives_what_several_documents_do() {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [parse_yaml(SERVICE), parse_yaml(DEPLOYMENT)]});
    let as_saved = format!("\u{feff}{list:#}").replace('\n', "\r\n");
    let [left, right] =
        [&[SERVICE, DEPLOYMENT][..], &[&as_saved]].map(|documents| written(documents, BY_TOKEN));

    for name in ["values.yaml", "pods.yaml"] {
        assert_eq!(left.yaml(name), right.yaml(name));
    }
}

#[test]
fn the_patch_outlasts_a_payment_and_keeps_what_the_pods_have() {
    let folder = written(
        &[SERVICE, DEPLOYMENT],
        &format!("{BY_TOKEN} --execute-timeout 60s"),
    );
    let pod = folder.yaml("pods.yaml")["spec"]["template"].take();

    let config = parse_yaml(
        pod["metadata"]["annotations"]["proxy.istio.io/config"]
            .as_str()
            .unwrap(),
    );
    assert_eq!(
        (&config["concurrency"], &config["terminationDrainDuration"]),
        (&json!(2), &json!("70s"))
    );
    assert_eq!(pod["spec"]["terminationGracePeriodSeconds"], 75);
    assert_eq!(
        pod["spec"]["containers"],
        json!([{"name": "app", "lifecycle": {"preStop": {"sleep": {"seconds": 5}}}}])
    );
}

#[test]
fn a_gateway_of_the_gateway_api_gets_its_patch_by_a_config_map() {
    let folder = written(&[&gateway("istio"), HTTP_ROUTE], BY_TOKEN);
    let documents = documents_of(folder.0.path().join("pods.yaml").to_str().unwrap());
    let [map, gateway] = &documents[..] else {
        panic!("{documents:?}")
    };

    assert_eq!(
        gateway["spec"]["infrastructure"]["parametersRef"]["name"],
        map["metadata"]["name"]
    );
    let patch = parse_yaml(map["data"]["deployment"].as_str().unwrap());
    assert_eq!(
        patch["spec"]["template"]["spec"]["terminationGracePeriodSeconds"],
        600
    );
}

#[test]
fn the_chart_gets_a_destination_rule_only_if_no_other_applies() {
    let listed = |host: &str| {
        let rule = json!({"kind": "DestinationRule", "metadata": {"name": "all", "namespace": "istio-system"}, "spec": {"host": host}});
        json!({"apiVersion": "v1", "kind": "List", "items": [rule]}).to_string()
    };

    for rules in [NO_RULES, &listed("billing.shop.svc.cluster.local")] {
        let manifests = written(&[SERVICE, DEPLOYMENT, rules], BY_TOKEN).checked_manifests();
        assert!(manifests.contains("idleTimeout: 1s"));
    }

    let installed = written(&[SERVICE, DEPLOYMENT, NO_RULES], BY_TOKEN).checked_manifests();
    let is_rule = |manifest: &&str| manifest.contains("kind: DestinationRule");
    let mut own_rule = parse_yaml(installed.split("\n---\n").find(is_rule).unwrap());
    own_rule["spec"]["host"] = json!("payments.shop.svc.cluster.local");
    let rules = json!({"apiVersion": "v1", "kind": "List", "items": [own_rule]}).to_string();
    let again = written(&[SERVICE, DEPLOYMENT, &rules], BY_TOKEN);
    assert_eq!(again.checked_manifests(), installed);

    let (folder, ended) = Folder::init(
        &[SERVICE, DEPLOYMENT, &listed("*.local")],
        &format!("{OPTIONS} {BY_TOKEN}"),
    );
    ended.expect(0, "kubectl -n istio-system patch destinationrule all");
    assert!(!folder.checked_manifests().contains("kind: DestinationRule"));
}

#[test]
fn an_unclear_input_names_its_cause_and_writes_nothing() {
    let [other_service, other_deployment] =
        [SERVICE, DEPLOYMENT].map(|text| text.replace("payments", "billing"));
    let edge = gateway("istio");
    let (only_gateway, _) = edge.split_once("---").unwrap();

    for (documents, options, code, cause) in [
        (
            vec![SERVICE],
            BY_TOKEN,
            2,
            "get service/NAME deployment/NAME",
        ),
        (
            vec![SERVICE, DEPLOYMENT, &other_service, &other_deployment],
            BY_TOKEN,
            2,
            "shop/payments, shop/billing",
        ),
        (
            vec![SERVICE, &other_deployment],
            BY_TOKEN,
            2,
            "doesn't select the pods",
        ),
        (vec![DEPLOYMENT], BY_TOKEN, 2, "lacks the Service"),
        (vec![ISTIO_GATEWAY], BY_TOKEN, 2, "is a gateway"),
        (
            vec![&ISTIO_GATEWAY.replace("args: [ proxy, router ], ", "")],
            BY_TOKEN,
            2,
            "is a gateway",
        ),
        (vec![], BY_TOKEN, 2, "is empty"),
        (vec![SERVERS, ROUTES], BY_TOKEN, 2, "lacks the Deployment"),
        (
            vec![ISTIO_GATEWAY, SERVERS],
            BY_TOKEN,
            2,
            "get virtualservice/NAME",
        ),
        (
            vec![only_gateway, HTTP_ROUTE],
            BY_TOKEN,
            2,
            "gateway-name=edge",
        ),
        (
            vec![&gateway("istio-waypoint"), SERVICE, &other_service],
            BY_TOKEN,
            2,
            "get namespace/shop",
        ),
        (
            vec![SERVICE, DEPLOYMENT],
            "--scope header:x-account-id",
            1,
            "--allow scope-forgeable",
        ),
    ] {
        let (folder, ended) = Folder::init(&documents, &format!("{OPTIONS} {options}"));
        ended.expect(code, cause);
        assert_eq!(fs::read_dir(folder.0.path()).unwrap().count(), 1, "{cause}");
    }

    let folder = written(&[SERVICE, DEPLOYMENT], BY_TOKEN);
    fs::remove_file(folder.0.path().join("values.yaml")).unwrap();
    folder
        .init_again(&format!("{OPTIONS} {BY_TOKEN}"))
        .expect(4, "pods.yaml already exists");
    assert!(!folder.0.path().join("values.yaml").exists());
}

#[test]
fn the_registry_must_be_the_beginning_of_an_images_name() {
    let init = |registry| {
        let options = OPTIONS.replace("registry.example", registry);
        Folder::init(&[SERVICE, DEPLOYMENT], &format!("{options} {BY_TOKEN}"))
    };

    init("https://127.0.0.1").1.expect(2, "without https://");
    let (folder, _) = init("127.0.0.1:5000/team/");
    assert_eq!(
        folder.yaml("values.yaml")["registry"],
        "127.0.0.1:5000/team"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_gives_up_gets_its_payments_response() {
    let folder = written(
        &[SERVICE, DEPLOYMENT],
        "--scope header:x-account-id --allow scope-forgeable",
    );
    let mut values = folder.yaml("values.yaml");
    // The model has a Redis, and takes the module from an image.
    values
        .as_object_mut()
        .unwrap()
        .retain(|name, _| !["postgres", "module"].contains(&name.as_str()));
    values["paths"] = json!([]);

    let release = Release::install(Role::Sidecar, values).await;
    let pod = release.pod().await;
    let HeldRequest {
        key,
        request,
        pending,
        barrier,
    } = release.site.running(&pod).await;
    drop(pending);
    barrier.open();

    assert!(
        ask_until_decided(&pod, Protocol::Http1, &request)
            .await
            .0
            .is_replay()
    );
    assert_eq!(release.site.service.executions_of(&key), 1);
}
