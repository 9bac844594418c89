//! A Kubernetes API server with its etcd on loopback. No controller runs, so nothing that it stores
//! is started.
//!
//! A `target` names one of the chart's examples, such as `istio-gateway`, and `values` are laid
//! over it. Each command returns what it printed, or its error.

use std::ffi::OsString;
use std::fs;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::files::project;
use testkit::process::run;
use testkit::{Port, Process, START_PATIENCE, unique_key};

use super::helm::{helm, output, tool};

/// Each probe starts a `kubectl`, which takes CPU time from the server that it waits for.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// The kinds that get a definition without a schema, unless `MESH_CRDS` names a folder with the
/// real ones.
#[rustfmt::skip]
const KINDS: [(&str, &str, &[&str]); 6] = [
    ("extensions.istio.io", "v1alpha1", &["WasmPlugin", "TrafficExtension"]),
    ("networking.istio.io", "v1alpha3", &["EnvoyFilter"]),
    ("networking.istio.io", "v1", &["DestinationRule", "Gateway", "Sidecar", "VirtualService"]),
    ("security.istio.io", "v1", &["AuthorizationPolicy", "PeerAuthentication"]),
    ("gateway.networking.k8s.io", "v1", &["Gateway", "GatewayClass", "GRPCRoute", "HTTPRoute"]),
    (
        "gateway.envoyproxy.io",
        "v1alpha1",
        &[
            "BackendTrafficPolicy",
            "ClientTrafficPolicy",
            "EnvoyExtensionPolicy",
            "EnvoyPatchPolicy",
            "EnvoyProxy",
            "HTTPRouteFilter",
            "SecurityPolicy",
        ],
    ),
];

pub struct ApiServer {
    /// etcd and the API server.
    processes: [Process; 2],
    _ports: [Port; 3],
    /// The folder with the real definitions of the custom resources, from `MESH_CRDS`.
    crds: Option<OsString>,
    folder: TempDir,
}

impl ApiServer {
    pub fn start() -> ApiServer {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let ports = [Port::new(), Port::new(), Port::new()];
        let [clients, peers, api] = ports.each_ref().map(Port::addr);

        // kubectl and Helm log in as an administrator with this token.
        let token = unique_key();
        fs::write(
            at("tokens.csv"),
            format!("{token},admin,admin,system:masters\n"),
        )
        .unwrap();
        run(Command::new("openssl")
            .args(["ecparam", "-genkey", "-name", "prime256v1", "-out"])
            .arg(at("key")));
        let cluster =
            json!({"server": format!("https://{api}"), "certificate-authority": "apiserver.crt"});
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        });
        fs::write(at("kubeconfig"), config.to_string()).unwrap();

        let start = |name: &str, arguments: String| {
            let mut command = tool(name);
            command
                .args(arguments.split_whitespace())
                .current_dir(folder.path());
            Process::start(command, at(&format!("{name}.log")))
        };
        let etcd = format!(
            "--data-dir=etcd --listen-client-urls=http://{clients} --advertise-client-urls=http://{clients}
             --listen-peer-urls=http://{peers} --initial-advertise-peer-urls=http://{peers}
             --initial-cluster=default=http://{peers} --unsafe-no-fsync"
        );
        let server = format!(
            "--etcd-servers=http://{clients} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={}
             --endpoint-reconciler-type=none --cert-dir=. --token-auth-file=tokens.csv --service-account-issuer=test
             --service-account-key-file=key --service-account-signing-key-file=key
             --service-cluster-ip-range=10.0.0.0/24 --authorization-mode=RBAC --disable-admission-plugins=ServiceAccount
             --request-timeout={START_PATIENCE:?}",
            api.port()
        );

        // The API server ends if it has to wait long for etcd.
        let mut etcd = start("etcd", etcd);
        etcd.wait_ready(|| TcpStream::connect(clients).is_ok())
            .unwrap();
        let processes = [etcd, start("kube-apiserver", server)];
        let crds = std::env::var_os("MESH_CRDS").filter(|path| !path.is_empty());

        let mut server = ApiServer {
            processes,
            _ports: ports,
            crds,
            folder,
        };

        // The server is ready once it has its default namespace.
        let mut probe = server.connected(tool("kubectl"));
        probe.args(["get", "--raw", "/api/v1/namespaces/default"]);
        let is_ready = || {
            std::thread::sleep(PROBE_PAUSE);
            TcpStream::connect(api).is_ok() && output(&mut probe, "").is_ok()
        };
        server.processes[1].wait_ready(is_ready).unwrap();
        server.prepare();
        server
    }

    /// Creates the definitions of the custom resources, and the namespaces.
    fn prepare(&self) {
        match &self.crds {
            Some(folder) => {
                _ = self
                    .kubectl(&["create", "-f", project(folder).to_str().unwrap()], "")
                    .unwrap()
            }
            None => self.apply(&stand_ins()),
        }

        self.kubectl(
            &[
                "wait",
                "--for=condition=Established",
                &format!("--timeout={START_PATIENCE:?}"),
                "crd",
                "--all",
            ],
            "",
        )
        .unwrap();

        let namespace = |name: &str| {
            let labels = json!({"pod-security.kubernetes.io/warn": "restricted"});
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        };
        self.apply(&["default", "istio-system", "envoy-gateway-system"].map(namespace));
    }

    pub fn has_real_crds(&self) -> bool {
        self.crds.is_some()
    }

    /// A warning counts as an error, such as one about a pod that the restricted security standard
    /// forbids.
    pub fn dry_run(&self, manifests: &str) -> Result<String, String> {
        let strictly = [
            "create",
            "--dry-run=server",
            "--validate=strict",
            "--warnings-as-errors",
            "-f",
            "-",
        ];
        self.kubectl(&strictly, manifests)
    }

    pub fn apply(&self, resources: &[Value]) {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": resources});
        let arguments = ["apply", "--server-side", "--validate=false", "-f", "-"];
        self.kubectl(&arguments, &list.to_string()).unwrap();
    }

    pub fn kubectl(&self, arguments: &[&str], input: &str) -> Result<String, String> {
        output(self.connected(tool("kubectl")).args(arguments), input)
    }

    /// Renders the chart as an install would, with its lookups in this cluster.
    pub fn render(&self, target: &str, values: &str) -> Result<String, String> {
        self.render_in("default", target, values)
    }

    pub fn render_in(&self, namespace: &str, target: &str, values: &str) -> Result<String, String> {
        let arguments = [
            "--dry-run=server",
            "--disable-openapi-validation",
            "--namespace",
            namespace,
        ];
        output(
            self.connected(helm("template", target)).args(arguments),
            values,
        )
    }

    /// Installs or upgrades the release, and returns its notes. No Job can run here, so the hook is
    /// left out.
    pub fn install(&self, target: &str, values: &str) -> Result<String, String> {
        // Helm would decode ten earlier releases, and the schemas of all kinds. `dry_run`
        // validates.
        let quickly = ["--history-max=1", "--disable-openapi-validation"];

        let mut upgrade = self.connected(helm("upgrade", target));
        upgrade.args(["--install", "--no-hooks"]).args(quickly);
        output(&mut upgrade, values)
    }

    /// Tries a command of Helm with the rights of a user of this server.
    pub fn dry_run_as(
        &self,
        user: &str,
        action: &str,
        target: &str,
        values: &str,
    ) -> Result<String, String> {
        let arguments = ["--dry-run=server", "--kube-as-user", user];
        output(self.connected(helm(action, target)).args(arguments), values)
    }

    /// Points a command at this server.
    pub fn connected(&self, mut command: Command) -> Command {
        command
            .env("HOME", self.folder.path())
            .env("KUBECONFIG", self.folder.path().join("kubeconfig"));
        command
    }
}

/// A definition for each of [`KINDS`] that accepts any fields.
fn stand_ins() -> Vec<Value> {
    let definition = |group: &str, version: &str, kind: &str| {
        // "policys" becomes "policies", and "classs" becomes "classes".
        let plural = format!("{}s", kind.to_lowercase())
            .replace("ys", "ies")
            .replace("sss", "sses");
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{group}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {
                "group": group, "names": {"kind": kind, "plural": plural},
                "scope": if kind == "GatewayClass" { "Cluster" } else { "Namespaced" },
                "versions": [{"name": version, "served": true, "storage": true, "schema": schema}],
            },
        })
    };
    let of_group =
        |(group, version, kinds): (&'static str, &'static str, &'static [&'static str])| {
            kinds
                .iter()
                .map(move |kind| definition(group, version, kind))
        };
    KINDS.into_iter().flat_map(of_group).collect()
}
