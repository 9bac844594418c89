//! The pods of `helm test`: their place in the mesh, and what their containers do.
//!
//! `helm test` creates its hooks in this order: on Istio an `EnvoyFilter` that makes the control
//! plane push its settings; a Service that finds the proxies; a pod that waits until they have the
//! filter; and the test pod, which runs `verify` with the request in the Secret `verify.secret`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Output;

use serde_json::{Value, json};

use testkit::mesh::{Proxy, Role};
use testkit::mesh_site::{HOST, Site};

use crate::dry_run::helm::{TARGETS, documents, helm, output, resources};
use crate::release::Release;

#[test]
fn the_pod_calls_as_a_client_does_and_no_policy_or_plugin_selects_it() {
    // Each target, whether the test pod gets a sidecar, and its data plane mode.
    for (target, sidecar, mode) in [
        ("istio-gateway", "false", "none"),
        ("istio-sidecar", "true", "none"),
        ("istio-waypoint", "false", "ambient"),
        ("envoy-gateway", "false", "none"),
    ] {
        let rendered = resources(target, r#"{"verify": {"secret": "request"}}"#);
        let pod = test_pod(&rendered);
        let (labels, annotations) = (&pod["metadata"]["labels"], &pod["metadata"]["annotations"]);
        assert_eq!(
            [
                &labels["sidecar.istio.io/inject"],
                &labels["istio.io/dataplane-mode"]
            ],
            [sidecar, mode]
        );
        assert_eq!(
            annotations["sidecar.istio.io/nativeSidecar"] == "true",
            sidecar == "true",
            "{target}"
        );
        assert_eq!(
            annotations["helm.sh/hook-delete-policy"],
            "before-hook-creation,hook-succeeded"
        );
        assert_eq!(pod["spec"]["restartPolicy"], "Never");

        assert_no_selector_matches(target, &rendered, labels);
    }
}

/// Each selector of the release needs a label that is not among these.
fn assert_no_selector_matches(target: &str, rendered: &[Value], labels: &Value) {
    let selector_paths = [
        "/spec/selector/matchLabels",
        "/spec/podSelector/matchLabels",
        "/spec/workloadSelector/labels",
        "/spec/ingress/0/from/0/podSelector/matchLabels",
    ];
    let selectors: Vec<_> = rendered
        .iter()
        .flat_map(|resource| selector_paths.map(|path| resource.pointer(path)))
        .flatten()
        .collect();
    // The lower bound shows that the paths above do find the selectors.
    assert!(selectors.len() >= 4, "{target}: {selectors:?}");
    for selector in selectors {
        let mut wanted = selector.as_object().unwrap().iter();
        assert!(
            wanted.any(|(name, value)| labels[name] != *value),
            "{target}: {selector}"
        );
    }
}

#[test]
fn without_a_request_or_without_the_filter_the_test_fails_with_advice() {
    for (values, advice) in [
        (json!({}), "nothing was tested: set verify.secret"),
        (
            json!({"enabled": false, "verify": {"secret": "request"}}),
            "nothing was tested: set enabled",
        ),
        // The Secret is empty, so the error names its key `curl`, which has the request.
        (json!({"verify": {"secret": "request"}}), "curl"),
    ] {
        let ended = run(&values, &[]);
        let log = String::from_utf8_lossy(&ended.stderr);
        assert!(
            ended.status.code() == Some(2) && log.contains(advice),
            "{values}: {ended:?}"
        );
    }
}

#[test]
fn the_wait_comes_first_and_finds_the_proxies_without_a_token() {
    for target in TARGETS {
        // A null removes `waitSeconds`, and the wait still has its default of 240 seconds.
        let values = json!({"verify": {"secret": "request", "waitSeconds": null, "podLabels": {"sidecar.istio.io/inject": "true"}}});
        let rendered = resources(target, &values.to_string());
        let [.., service, pod, verify] = test_hooks(&rendered)[..] else {
            panic!("{target}: {rendered:?}");
        };
        assert_eq!(verify, test_pod(&rendered));

        // The Service is headless, so its name resolves to each proxy, ready or not. The port is
        // that of the proxies' statistics.
        let name = service["metadata"]["name"].as_str().unwrap();
        let (namespace, port) = match target {
            "envoy-gateway" => ("envoy-gateway-system", 19001),
            _ => ("default", 15090),
        };
        assert_eq!(service["metadata"]["namespace"], namespace);
        assert_eq!(service["spec"]["clusterIP"], "None");
        assert_eq!(service["spec"]["ports"], Value::Null);
        assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
        if target == "envoy-gateway" {
            let selector = &service["spec"]["selector"];
            assert_eq!(selector["gateway.envoyproxy.io/owning-gateway-name"], "eg");
        }

        let address = format!("{name}.{namespace}.svc.cluster.local.:{port}");
        let mut arguments = vec!["wait-for-proxies", "--timeout=240s"];
        if target == "envoy-gateway" {
            arguments.push("--backstop=default/eg/http=idempotency_backstop_bca9c50f");
        }
        arguments.push(&address);
        assert_eq!(pod["spec"]["containers"][0]["args"], json!(arguments));
        assert_eq!(pod["metadata"]["name"], name);
        // The waiting pod stays outside the mesh, whatever `podLabels` says.
        assert_eq!(
            pod["metadata"]["labels"]["sidecar.istio.io/inject"],
            "false"
        );
        assert_eq!(pod["spec"]["automountServiceAccountToken"], false);
    }
}

#[test]
fn on_istio_helm_test_first_pushes_the_settings_to_the_releases_proxies() {
    for target in ["istio-gateway", "istio-sidecar", "istio-waypoint"] {
        // With a wait there are all four hooks. Without one, only the push and the test pod remain.
        for (seconds, count) in [(240, 4), (0, 2)] {
            let values = json!({"verify": {"secret": "request", "waitSeconds": seconds}});
            let rendered = resources(target, &values.to_string());
            let hooks = test_hooks(&rendered);
            assert_eq!(hooks.len(), count, "{target}");

            let push = hooks[0];
            // Helm looks for a pod with each hook's name, so the push shares that of the next hook.
            assert_eq!(push["metadata"]["name"], hooks[1]["metadata"]["name"]);

            // The push is the release's EnvoyFilter without patches: it selects the same proxies,
            // and changes nothing.
            let installed = rendered.iter().find(|resource| {
                resource["kind"] == push["kind"] && resource["metadata"]["name"] == "idempotency"
            });
            let mut installed = installed.unwrap().clone();
            installed["spec"]
                .as_object_mut()
                .unwrap()
                .remove("configPatches");

            assert_eq!(push["spec"], installed["spec"], "{target}");
            assert_eq!(
                push["metadata"]["namespace"],
                installed["metadata"]["namespace"]
            );
            assert_eq!(
                push["metadata"]["annotations"]["helm.sh/hook-delete-policy"],
                "before-hook-creation,hook-succeeded,hook-failed"
            );
        }
    }
}

/// Helm 4.2.0 prints the log of the pod with each hook's name, and fails if there is none.
#[test]
fn each_hook_names_another_pod_and_is_deleted_when_the_test_has_passed() {
    let values = r#"{"verify": {"secret": "request"}}"#;
    let name = |resource: &Value| resource["metadata"]["name"].clone();

    for target in TARGETS {
        let rendered = resources(target, values);
        let mut pods = test_hooks(&rendered);
        pods.retain(|hook| hook["kind"] == "Pod");
        // Here the resources that Helm gets as one list still count as one hook.
        let documents = documents(target, values);
        let hooks = test_hooks(&documents);

        assert_eq!(pods.len(), 2, "{target}");
        assert_eq!(
            Vec::from_iter(hooks.iter().copied().map(name)),
            Vec::from_iter(pods.into_iter().map(name))
        );
        for hook in hooks {
            let policy = hook["metadata"]["annotations"]["helm.sh/hook-delete-policy"].as_str();
            assert!(policy.unwrap().contains("hook-succeeded"), "{hook}");
        }
    }
}

#[test]
fn releases_of_two_namespaces_have_different_services_among_the_proxies() {
    let names = ["shop", "billing"].map(|namespace| {
        let mut command = helm("template", "envoy-gateway");
        command.env("KUBECONFIG", "/dev/null");
        command.args(["--namespace", namespace, "--show-only=templates/wait.yaml"]);
        let rendered = output(&mut command, r#"{"verify": {"secret": "request"}}"#).unwrap();
        let name = rendered.lines().find(|line| line.starts_with("  name: "));
        name.unwrap().to_owned()
    });
    assert_ne!(names[0], names[1]);
}

#[test]
fn on_istio_helm_test_pushes_without_a_request_but_not_without_the_filter() {
    for (values, wanted) in [
        (json!({}), vec!["EnvoyFilter", "Pod"]),
        (
            json!({"verify": {"secret": "request"}, "enabled": false}),
            vec!["Pod"],
        ),
    ] {
        let rendered = resources("istio-gateway", &values.to_string());
        let hooks = test_hooks(&rendered);
        let kinds: Vec<_> = hooks.iter().map(|hook| &hook["kind"]).collect();
        assert_eq!(kinds, wanted, "{values}");
    }
}

#[test]
fn the_wait_is_skipped_if_switched_off_or_if_the_test_can_only_fail() {
    for values in [
        json!({"verify": {"secret": "request", "waitSeconds": 0}}),
        json!({"verify": {"secret": "request"}, "enabled": false}),
        json!({}),
    ] {
        let rendered = resources("envoy-gateway", &values.to_string());
        assert_eq!(test_hooks(&rendered), [test_pod(&rendered)], "{values}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wait_understands_the_statistics_of_a_real_envoy() {
    // Whether the release has the filter, and the command's exit code and message.
    for (enabled, code, says) in [(true, 0, "has the filter"), (false, 1, "no metrics")] {
        let release = Release::install(Role::Gateway, json!({"enabled": enabled})).await;
        let proxy = release.pod().await;

        let mut command = testkit::cli::command(&[]);
        let timeout = if enabled { "60s" } else { "3s" };
        command.args(["wait-for-proxies", "--interval=50ms", "--timeout", timeout]);
        command.arg(proxy.admin_addr().to_string());
        let ended = tokio::task::spawn_blocking(move || command.output().unwrap());
        let ended = ended.await.unwrap();

        let log = String::from_utf8_lossy(&ended.stderr);
        assert!(
            ended.status.code() == Some(code) && log.contains(says),
            "{ended:?}"
        );
    }
}

/// The test passes through the proxies, and fails if its request goes straight to the service.
pub async fn assert_passes_only_with_the_filter(site: &Site, pods: [&Proxy; 2]) {
    let also = format!("--also=http://{}", pods[1].addr());
    let arguments = [
        "--distinct=/execution",
        "--other-caller=@bob",
        &also,
        "--json",
    ];
    let values = json!({"verify": {"secret": "request", "args": arguments}});

    let protected = test_against(site, &values, pods[0].addr(), "/payments/protected").await;
    let report = &protected.report;
    assert_eq!(
        (protected.exit_code, protected.repeats),
        (Some(0), 0),
        "{report:#}"
    );
    for name in ["retry", "other-body", "other-caller", "second-proxy"] {
        let check = report["checks"]
            .as_array()
            .unwrap()
            .iter()
            .find(|check| check["name"] == name);
        assert_eq!(check.unwrap()["verdict"], "pass", "{name}: {report:#}");
    }

    // Without the filter, the service runs the retry a second time, and the test fails.
    let bypassed = test_against(site, &values, site.service.addr(), "/payments/bypassed").await;
    assert_eq!(
        (bypassed.exit_code, bypassed.repeats),
        (Some(1), 1),
        "{:#}",
        bypassed.report
    );
}

/// How a run of the test pod's container has ended.
struct Tested {
    exit_code: Option<i32>,
    /// How many executions had the key and the caller of an earlier one.
    repeats: usize,
    report: Value,
}

/// Runs the test pod's container with a payment to this address and path.
async fn test_against(site: &Site, values: &Value, addr: SocketAddr, path: &str) -> Tested {
    let curl = format!(
        "curl http://{addr}{path} -H 'host: {HOST}' -H 'x-account-id: alice' --json '{{\"amount\":1}}'\n"
    );
    let values = values.clone();
    let container = move || run(&values, &[("curl", &curl), ("bob", "x-account-id: bob\n")]);
    let ended = tokio::task::spawn_blocking(container).await.unwrap();
    let report: Value =
        serde_json::from_slice(&ended.stdout).unwrap_or_else(|_| panic!("{ended:?}"));
    let mut executions = site.service.requests();
    executions.retain(|seen| seen.complete && seen.path.starts_with(path));
    let operations: BTreeSet<_> = executions
        .iter()
        .map(|seen| (seen.key(), seen.header("x-account-id")))
        .collect();
    Tested {
        exit_code: ended.status.code(),
        repeats: executions.len() - operations.len(),
        report,
    }
}

/// The resources of `helm test`, in the order in which Helm creates them.
fn test_hooks(resources: &[Value]) -> Vec<&Value> {
    let mut hooks: Vec<_> = resources
        .iter()
        .filter(|resource| resource["metadata"]["annotations"]["helm.sh/hook"] == "test")
        .collect();
    hooks.sort_by_key(|hook| {
        let weight = hook["metadata"]["annotations"]["helm.sh/hook-weight"].as_str();
        weight.map_or(0, |weight| weight.parse::<i32>().unwrap())
    });
    hooks
}

fn test_pod(resources: &[Value]) -> &Value {
    resources
        .iter()
        .find(|resource| {
            resource["kind"] == "Pod" && resource["metadata"]["name"] == "idempotency-verify"
        })
        .unwrap()
}

/// Runs the pod's container, with a folder in the place of the Secret's volume.
fn run(values: &Value, secret: &[(&str, &str)]) -> Output {
    let rendered = resources("istio-gateway", &values.to_string());
    let pod = &test_pod(&rendered)["spec"];
    let (container, folder) = (&pod["containers"][0], tempfile::tempdir().unwrap());
    for (key, text) in secret {
        let (volume, mount) = (&pod["volumes"][0], &container["volumeMounts"][0]);
        assert_eq!(volume["secret"]["secretName"], values["verify"]["secret"]);
        assert_eq!(
            [&mount["name"], &mount["mountPath"]],
            [&volume["name"], &container["workingDir"]]
        );
        std::fs::write(folder.path().join(key), text).unwrap();
    }
    let arguments = container["args"]
        .as_array()
        .unwrap()
        .iter()
        .map(|argument| argument.as_str().unwrap());
    testkit::cli::command(&[])
        .args(arguments)
        .env_clear()
        .current_dir(&folder)
        .output()
        .unwrap()
}
