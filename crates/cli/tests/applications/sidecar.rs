//! deploy/run/sidecar.yaml: its container's command runs here, with the file of its ConfigMap.
//!
//! No Kubernetes runs here. The test takes the command, the probes and the times from the manifest,
//! and puts local ports and paths in place of the pod's.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use testkit::cli::Running;
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::process::run;
use testkit::{FakeService, Port, Protocol, Redis, Request, documents_of, send_once, unique_key};

use crate::command::{command, replaced};
use crate::drain::{ENVOY_END, Held, begin_stop};

const REDIS_PASSWORD: &str = "sesame";

/// The checks share one start of the sidecar.
#[tokio::test]
async fn the_sidecar_answers_its_probes_and_stops_within_its_grace_period() {
    let [map, deployment, service] =
        <[Value; 3]>::try_from(documents_of("deploy/run/sidecar.yaml")).unwrap();
    let pod = &deployment["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let mount = &container["volumeMounts"][0];

    assert_mounts_the_config_map(pod, mount, &map);
    assert_the_image_has_the_projects_envoy();

    // The ConfigMap's file is valid as it is shipped.
    let folder = tempfile::tempdir().unwrap();
    let (file, text) = (
        folder.path().join("idempotency.yaml"),
        map["data"]["idempotency.yaml"].as_str().unwrap(),
    );
    std::fs::write(&file, text).unwrap();
    run(&mut command(folder.path(), &["validate"]));

    let (fake_service, redis, http, admin) = (
        FakeService::start().await,
        Redis::start().await,
        Port::new(),
        Port::new(),
    );
    assert!(
        redis
            .command(&format!("CONFIG SET requirepass {REDIS_PASSWORD}"))
            .await
            .contains("OK")
    );

    // Returns the address on which the container serves the port with this name.
    let address = |port: &Value| {
        format!(
            "0.0.0.0:{}",
            named(&container["ports"], port)["containerPort"]
        )
    };

    // All three probes ask the same port, which is that of the admin interface.
    let [startup, readiness, liveness] = ["startupProbe", "readinessProbe", "livenessProbe"]
        .map(|probe| &container[probe]["httpGet"]);
    assert!(startup["port"] == readiness["port"] && liveness["port"] == readiness["port"]);
    assert_startup_has_time(container);

    // Start the container's command, with local addresses in its configuration.
    let changes = [
        ("127.0.0.1:8080", &*fake_service.addr().to_string()),
        ("redis://redis:6379", &redis.blocking().url()),
        (
            &address(&service["spec"]["ports"][0]["targetPort"]),
            &http.addr().to_string(),
        ),
        (&address(&readiness["port"]), &admin.addr().to_string()),
    ];
    std::fs::write(&file, replaced(text, &changes)).unwrap();
    let mut sidecar = Running::spawn(container_command(container, folder.path())).await;

    assert_eq!(
        [
            probe_status(&admin, startup).await,
            probe_status(&admin, readiness).await,
            probe_status(&admin, liveness).await
        ],
        [200; 3]
    );

    assert_a_payment_runs_once(&http, &fake_service).await;

    // While it waits for a payment after SIGTERM, it is alive but no longer ready.
    let held = Held::begin(&fake_service, http.addr(), &payment()).await;
    let drain = begin_stop(&mut sidecar).await;
    assert_eq!(
        [
            probe_status(&admin, readiness).await,
            probe_status(&admin, liveness).await
        ],
        [503, 200]
    );

    assert_the_grace_period_outlasts_the_stop(pod, drain);

    held.finish().await;
    assert_eq!(sidecar.exit_code().await, Some(0));
}

#[test]
fn the_files_for_containers_have_the_defaults_that_init_writes() {
    let folder = tempfile::tempdir().unwrap();
    let init = "init --upstream http://127.0.0.1:8080 --scope header:x-account-id";
    run(&mut command(
        folder.path(),
        &init.split(' ').collect::<Vec<_>>(),
    ));
    let written = std::fs::read_to_string(folder.path().join("idempotency.yaml")).unwrap();

    let map = documents_of("deploy/run/sidecar.yaml").remove(0);
    let sidecar = map["data"]["idempotency.yaml"].as_str().unwrap();
    for shipped in [sidecar, &read("examples/try/idempotency.yaml")] {
        assert_eq!(
            parse_yaml(shipped)["defaults"],
            parse_yaml(&written)["defaults"]
        );
    }
}

fn assert_mounts_the_config_map(pod: &Value, mount: &Value, map: &Value) {
    assert_eq!(
        named(&pod["volumes"], &mount["name"])["configMap"]["name"],
        map["metadata"]["name"]
    );
}

fn assert_the_image_has_the_projects_envoy() {
    let version = include_str!("../../../../.envoy-version").trim();
    let base_image = format!("ARG ENVOY_IMAGE=envoyproxy/envoy:v{version}\n");
    assert!(read("Dockerfile").contains(&base_image));
}

/// Returns the container's command, with `folder` in place of the mounted `ConfigMap`.
fn container_command(container: &Value, folder: &Path) -> Command {
    // The first word is the program, which `command` provides.
    let words = container["command"].as_array().unwrap()[1..]
        .iter()
        .map(|word| word.as_str().unwrap());
    let mut start = command(folder, &[]);
    start.args(words.map(|word| {
        word.replace(
            container["volumeMounts"][0]["mountPath"].as_str().unwrap(),
            folder.to_str().unwrap(),
        )
    }));

    // The only variable is `REDIS_PASSWORD`, which a Secret would fill.
    start.env(
        container["env"][0]["name"].as_str().unwrap(),
        REDIS_PASSWORD,
    );
    start
}

/// Sends the probe's request to the admin interface.
async fn probe_status(admin: &Port, probe: &Value) -> u16 {
    let request = Request::get(probe["path"].as_str().unwrap());
    send_once(admin.addr(), Protocol::Http1, &request)
        .await
        .unwrap()
        .status
}

/// Returns a payment with a new key.
fn payment() -> Request {
    Request::post("/api/payments")
        .account("alice")
        .key(unique_key())
}

async fn assert_a_payment_runs_once(http: &Port, fake_service: &FakeService) {
    let request = payment();
    let first = send_once(http.addr(), Protocol::Http1, &request)
        .await
        .unwrap();
    assert!(
        send_once(http.addr(), Protocol::Http1, &request)
            .await
            .unwrap()
            .replays(&first)
    );
    assert_eq!(fake_service.requests().len(), 1);
}

/// `drain` is the most seconds for which `run` waits for running requests.
fn assert_the_grace_period_outlasts_the_stop(pod: &Value, drain: u64) {
    // Kubernetes must not kill it before the `preStop` sleep, the drain and Envoy's end have
    // passed.
    let pause = pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"]
        .as_u64()
        .unwrap();
    assert!(
        pod["terminationGracePeriodSeconds"].as_u64().unwrap() > pause + drain + ENVOY_END,
        "{drain}"
    );
}

fn assert_startup_has_time(container: &Value) {
    // `run` lets Envoy use 120 s of CPU time, which at a limit of 100m takes ten times as long.
    let [period, failures] = ["periodSeconds", "failureThreshold"]
        .map(|field| container["startupProbe"][field].as_u64().unwrap());
    assert!(period * failures >= 120 * 10);
}

/// Returns the item of the list that has this name.
fn named<'a>(list: &'a Value, name: &Value) -> &'a Value {
    list.as_array()
        .unwrap()
        .iter()
        .find(|item| item["name"] == *name)
        .unwrap_or_else(|| panic!("no {name}"))
}
