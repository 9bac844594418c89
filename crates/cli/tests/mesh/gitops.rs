//! Runs the reference's pipeline for GitOps as it is written, in a repository of values.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use testkit::cli::Cli;
use testkit::files::{project, read};
use testkit::merge::parse_yaml;
use testkit::mesh::Role;
use testkit::mesh_site::payment;
use testkit::scratch::Scratch;
use testkit::{Protocol, ask, deep_merge, unique_key};

use crate::dry_run::helm::{CHART, TARGETS, assert_refused, example_on_redis, output, tool};
use crate::release::Release;

pub struct Repository {
    folder: Scratch,
    values: Value,
}

impl Repository {
    /// Its first commit has a target's example, with `values` laid over it.
    pub fn new(target: &str, values: &Value) -> Self {
        let mut repository = Self {
            folder: Scratch::new(),
            values: json!({}),
        };
        for file in example_on_redis(target) {
            deep_merge(&mut repository.values, &parse_yaml(&read(file)));
        }

        repository.run("git init --quiet").unwrap();
        repository.commit(values);
        repository.mark_as_deployed();
        repository
    }

    pub fn commit(&mut self, change: &Value) {
        deep_merge(&mut self.values, change);
        self.folder.put("values.yaml", &self.values.to_string());

        let commit = "git -c user.name=test -c user.email=test@localhost commit --quiet --allow-empty -m change";
        self.run(&format!("git add values.yaml && {commit}"))
            .unwrap();
    }

    pub fn mark_as_deployed(&self) {
        self.run("git tag --force deployed").unwrap();
    }

    /// A shell without `set -e`, with the variables that the reference names.
    pub fn shell(&self, script: &str) -> Command {
        let helm = tool("helm");
        let folders = [helm.get_program(), Cli::path().as_ref()]
            .map(|program| Path::new(program).parent().unwrap().display().to_string());

        let mut shell = Command::new("sh");
        shell
            .args(["-c", &format!("exec >&2\n{script}")])
            .current_dir(self.folder.path())
            .env_clear()
            .env("PATH", format!("{}:{}", folders.join(":"), env!("PATH")))
            .env("KUBECONFIG", "/dev/null")
            .env("CHART", project(CHART))
            .env("NS", "default")
            .env("DEPLOYED", "deployed");
        shell
    }

    fn run(&self, script: &str) -> Result<String, String> {
        output(&mut self.shell(script), "")
    }

    /// Runs the pipeline's comparison, with these further options for `validate`.
    fn check(&self, options: &str) -> Result<String, String> {
        let script = pipeline_step("compare");
        self.run(&format!("{} {options}", script.trim_end()))
    }

    pub fn rendered(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("rendered.yaml")).unwrap()
    }
}

/// The block that follows `<!-- gitops: NAME -->`.
pub fn pipeline_step(name: &str) -> String {
    let page = read("docs/reference/chart.md");
    let mark = format!("<!-- gitops: {name} -->\n```sh\n");
    let (_, rest) = page.split_once(&mark).unwrap();

    rest.split_once("```").unwrap().0.to_owned()
}

fn with_prefix(key_prefix: &str) -> Value {
    json!({"filter": {"store": {"redis": {"key_prefix": key_prefix}}}})
}

#[test]
fn the_commits_of_an_installation_pass_on_each_target() {
    let mode = |mode: &str| json!({"filter": {"defaults": {"mode": mode}}});

    for target in TARGETS {
        let mut repository = Repository::new(target, &json!({"enabled": false}));

        for (change, option) in [
            (mode("shadow"), ""),
            (json!({"enabled": true}), "--allow not-compared"),
            (mode("enforce"), ""),
            (mode("shadow"), "--allow changed-coverage"),
            (mode("enforce"), ""),
        ] {
            repository.commit(&change);
            repository.check(option).unwrap();
            repository.mark_as_deployed();
        }

        repository.commit(&with_prefix("idem:other:"));
        assert_refused(repository.check(""), "changed-store");

        repository.commit(&json!({"enabled": false}));
        repository.check("").unwrap_err();
        repository
            .check("--allow changed-coverage --allow not-compared")
            .unwrap();
    }
}

#[test]
fn a_deployed_revision_that_the_clone_lacks_fails_the_pipeline() {
    let repository = Repository::new("istio-sidecar", &json!({}));
    repository.run("git tag --delete deployed").unwrap();

    assert_refused(repository.check(""), "deployed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paid_order_runs_again_only_if_the_pipeline_is_ignored() {
    // The release of the tests gives the store more time than `validate` likes.
    const LONG_TIMEOUT: &str = "--allow timeout";

    let mut release = Release::install(Role::Sidecar, with_prefix("idem:first:")).await;
    let mut repository = Repository::new("istio-sidecar", &release.values);
    let key = unique_key();
    let pod = release.pod().await;
    let first = ask(&pod, Protocol::Http1, &payment(&key)).await;
    release.site.assert_replays(&pod, &key, &first).await;

    repository.commit(&json!({"filter": {"defaults": {"failed_ttl": "14d"}}}));
    repository.check(LONG_TIMEOUT).unwrap();
    repository.mark_as_deployed();
    release.site.cluster.apply_yaml(&repository.rendered());
    let pod = release.pod().await;
    release.site.assert_replays(&pod, &key, &first).await;

    // A later commit doesn't hide one that was never deployed.
    repository.commit(&with_prefix("idem:second:"));
    assert_refused(repository.check(LONG_TIMEOUT), "changed-store");
    repository.commit(&json!({}));
    assert_refused(repository.check(LONG_TIMEOUT), "changed-store");

    release.site.cluster.apply_yaml(&repository.rendered());
    release.start_store().await;
    let pod = release.pod().await;
    ask(&pod, Protocol::Http1, &payment(&key)).await;
    assert_eq!(release.site.service.executions_of(&key), 2);
}
