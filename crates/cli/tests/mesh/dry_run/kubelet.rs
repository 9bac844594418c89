//! Runs the Jobs of Helm's hooks, which the API server only stores. Each container is a process.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::api_server::ApiServer;
use super::helm::output;

/// Each poll starts a `kubectl`.
const POLL_PAUSE: Duration = Duration::from_millis(150);
const NOW: &str = "2027-01-01T00:00:00Z";

/// Runs this command of Helm. The error has what Helm and the failed containers have printed.
pub fn with_hooks(server: &ApiServer, helm: Command, input: &str) -> Result<String, String> {
    let mut helm = server.connected(helm);
    // A failed Job stays until its hook runs again.
    let mut seen = BTreeSet::from_iter(jobs(server).iter().map(uid));
    let mut logs = String::new();

    let ended = std::thread::scope(|scope| {
        let helm = scope.spawn(|| output(&mut helm, input));
        while !helm.is_finished() {
            for job in jobs(server).iter().filter(|job| seen.insert(uid(job))) {
                logs += &run_job(server, job);
            }
            std::thread::sleep(POLL_PAUSE);
        }
        helm.join().unwrap()
    });
    ended.map_err(|error| error + &logs)
}

/// The command of a pod's container. Its volumes are below `root`, as they are now.
pub fn command(server: &ApiServer, pod: &Value, container: &Value, root: &Path) -> Command {
    for mount in list(&container["volumeMounts"]) {
        let is_named = |volume: &&Value| volume["name"] == mount["name"];
        let volume = list(&pod["spec"]["volumes"]).iter().find(is_named).unwrap();
        let folder = root.join(text(&mount["mountPath"]).trim_start_matches('/'));
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).unwrap();

        for source in list(&volume["projected"]["sources"]).iter().chain([volume]) {
            for (name, content) in files(server, pod, source) {
                fs::write(folder.join(name), content).unwrap();
            }
        }
    }

    let mut command = testkit::cli::command(&[]);
    command.env_clear();
    for argument in list(&container["args"]).iter().map(text) {
        match argument.split_once('=') {
            Some((flag @ ("--listen" | "--admin-listen"), _)) => {
                command.arg(format!("{flag}=127.0.0.1:0"))
            }
            _ => command.arg(argument.replace("/etc/", &format!("{}/etc/", root.display()))),
        };
    }
    for variable in list(&container["env"]) {
        command.env(text(&variable["name"]), text(&variable["value"]));
    }
    for source in list(&container["envFrom"]) {
        command.envs(data(server, &source["configMapRef"]));
    }
    command
}

/// `Null` if it doesn't exist.
pub fn get(server: &ApiServer, what: &str) -> Value {
    let found = server.kubectl(&["get", what, "--ignore-not-found", "-o=json"], "");
    serde_json::from_str(&found.unwrap()).unwrap_or_default()
}

fn jobs(server: &ApiServer) -> Vec<Value> {
    let all = server.kubectl(&["get", "--raw", "/apis/batch/v1/jobs"], "");
    list(&serde_json::from_str::<Value>(&all.unwrap()).unwrap()["items"]).to_vec()
}

/// Returns the logs of its failed containers.
fn run_job(server: &ApiServer, job: &Value) -> String {
    let (pod, root) = (&job["spec"]["template"], tempfile::tempdir().unwrap());
    let containers = list(&pod["spec"]["containers"]).iter();
    let logs: String = containers
        .filter_map(|container| {
            let mut command = match container["name"].as_str() {
                // No DNS runs here, and no test may ask another.
                Some("wait-for-store") => testkit::cli::command(&[
                    "chart-hook",
                    "wait-for-store",
                    "--timeout=0s",
                    "127.0.0.1",
                ]),
                _ => command(server, pod, container, root.path()),
            };
            output(&mut command, "").err()
        })
        .collect();

    let condition = |kind: &str| json!({"type": kind, "status": "True"});
    let status = if logs.is_empty() {
        json!({"startTime": NOW, "completionTime": NOW, "succeeded": 1, "conditions": (["SuccessCriteriaMet", "Complete"].map(condition))})
    } else {
        json!({"startTime": NOW, "failed": 1, "conditions": (["FailureTarget", "Failed"].map(condition))})
    };
    let patch = json!({"status": status}).to_string();
    let name = text(&job["metadata"]["name"]);
    let arguments = [
        "patch",
        "job",
        name,
        "--subresource=status",
        "--type=merge",
        "--patch",
        &patch,
    ];
    server.kubectl(&arguments, "").unwrap();
    logs
}

fn files(server: &ApiServer, pod: &Value, source: &Value) -> Vec<(String, String)> {
    let mut files = data(server, &source["configMap"]);

    for item in list(&source["downwardAPI"]["items"]) {
        let annotation = text(&item["fieldRef"]["fieldPath"])
            .split('\'')
            .nth(1)
            .unwrap();
        let content = text(&pod["metadata"]["annotations"][annotation]);
        files.push((text(&item["path"]).to_owned(), content.to_owned()));
    }
    files
}

/// The content of the `ConfigMap` that this refers to, if any.
fn data(server: &ApiServer, reference: &Value) -> Vec<(String, String)> {
    let Some(name) = reference["name"].as_str() else {
        return Vec::new();
    };
    let map = get(server, &format!("configmap/{name}"));
    assert!(!map.is_null() || reference["optional"] == true, "{name}");

    let entries = |field: &str| map[field].as_object().into_iter().flatten();
    let decode = |value| String::from_utf8(BASE64_STANDARD.decode(text(value)).unwrap()).unwrap();

    let plain = entries("data").map(|(key, value)| (key.clone(), text(value).to_owned()));
    Vec::from_iter(
        plain.chain(entries("binaryData").map(|(key, value)| (key.clone(), decode(value)))),
    )
}

fn uid(job: &Value) -> String {
    text(&job["metadata"]["uid"]).to_owned()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
