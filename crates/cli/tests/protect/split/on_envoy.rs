//! An Envoy that starts from the parts serves as one that starts from the output, and its dump reads
//! the same.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use envoy_yaml::{File, NodeAtPath};
use idempotency_protect::split::{BOOTSTRAP, Part, Split};
use serde_json::Value;
use testkit::cli::command;
use testkit::envoy::binary;
use testkit::files::project;
use testkit::manifests::edit;
use testkit::scratch::Scratch;
use testkit::{
    Client, FakeService, Port, Process, Protocol, Redis, Request, Response, START_PATIENCE, Tls,
    eventually, poll_until, process, send_once,
};

use super::super::Folder;
use super::{ENVOY, SETTINGS, cluster, fresh_output, split, swap_to};

struct Site {
    folder: Folder,
    private: Scratch,
    service: FakeService,
    plain: Port,
    secure: Port,
    admin: Port,
    _redis: Redis,
}

impl Site {
    async fn new() -> Self {
        let redis = Redis::start().await;
        let service = FakeService::start().await;
        let [plain, secure, admin] = [(); 3].map(|()| Port::new());
        let folder = Folder::new(&[
            &format!("store: redis://{}", redis.addr()),
            &format!("admin: {}", admin.addr()),
            "admin_layer: true",
            "listeners: [plain, secure]",
        ]);

        folder.0.put(ENVOY, include_str!("two-listeners.yaml"));
        for (from, to) in [
            (10000, plain.number()),
            (10443, secure.number()),
            (3000, service.addr().port()),
        ] {
            let [from, to] = [from, to].map(|port| format!("port_value: {port} "));
            folder.edit(ENVOY, &from, &to);
        }

        let tls = Tls::new("IP:127.0.0.1");
        fs::copy(tls.certificate(), folder.0.path().join("chain.pem")).unwrap();
        fs::copy(tls.key(), folder.0.path().join("key.pem")).unwrap();
        folder.0.put("about.txt", "a shop");

        Self {
            folder,
            private: Scratch::new(),
            service,
            plain,
            secure,
            admin,
            _redis: redis,
        }
    }

    async fn start(&self, file: &Path) -> Process {
        let mut command = Command::new(binary());
        command
            .args(["--disable-hot-restart", "--concurrency", "2", "-c"])
            .arg(file)
            .current_dir(self.folder.0.path());
        let mut envoy = Process::start(command, self.private.put("envoy.log", ""));

        poll_until(START_PATIENCE, "Envoy is ready", async || {
            assert!(envoy.exited().is_none(), "{}", envoy.output());
            let ready =
                send_once(self.admin.addr(), Protocol::Http1, &Request::get("/ready")).await;
            ready.ok().filter(|ready| ready.status == 200)
        })
        .await;
        envoy
    }

    async fn start_split(&self, split: &Split) -> Process {
        for part in &split.parts {
            self.private.put(&part.file, &part.content(0));
        }

        let bootstrap = self.private.put(BOOTSTRAP, &split.bootstrap);
        self.start(bootstrap.as_ref()).await
    }

    /// Gives Envoy the output of the folder's present files.
    async fn reload(&self, running: &Split) {
        let swap = swap_to(running, &fresh_output(&self.folder));

        for (index, part) in swap.parts.iter().enumerate() {
            self.swap(part, index + 1).await;
        }
    }

    async fn swap(&self, part: &Part, version: usize) {
        let path = format!("/stats?filter={}update_success", part.stats);
        let before = self.admin_text(&path).await;

        let draft = self.private.put("draft", &part.content(version));
        fs::rename(draft, self.private.path().join(&part.file)).unwrap();
        eventually(&part.stats, async || self.admin_text(&path).await != before).await;
    }

    async fn admin_text(&self, path: &str) -> String {
        let response = send_once(self.admin.addr(), Protocol::Http1, &Request::get(path)).await;
        response.unwrap().text()
    }

    async fn stats_names(&self) -> BTreeSet<String> {
        let stats = self.admin_text("/stats").await;
        let names = stats.lines().filter_map(|line| line.split_once(": "));

        names.map(|(name, _)| name.to_owned()).collect()
    }

    /// Runs `restart-service` for the payments of `shop`, and returns its messages.
    fn restart_service(&self, action: &str) -> String {
        let output = Command::new(project("deploy/restart/restart-service.sh"))
            .args(["--admin", &format!("http://{}", self.admin.addr())])
            .args(["--cluster", "shop", "--payments-only", action])
            .output()
            .unwrap();

        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    async fn ask(&self, request: &Request) -> Response {
        let response = send_once(self.plain.addr(), Protocol::Http2, request).await;
        response.unwrap()
    }

    /// The listeners and the clusters that the commands find in the dump, and the codes of
    /// `validate`.
    async fn reading(&self) -> (Vec<Value>, Vec<Value>) {
        let text = self.admin_text("/config_dump").await;
        let name = self.private.put("dump.json", &text);
        let manifest = File::read(name.as_ref()).unwrap().manifest().unwrap();

        let mut resources = [manifest.listeners, manifest.clusters, manifest.routes].concat();
        resources.sort_by_key(|resource| resource.name().to_owned());
        let to_json = |resource: &NodeAtPath| resource.node.to_json();

        let report = self.folder.run(&format!("validate --json {name}")).json();
        let findings = report["files"][0]["findings"].as_array().unwrap().iter();
        let codes = findings.map(|finding| finding["code"].clone());
        (resources.iter().map(to_json).collect(), codes.collect())
    }
}

fn payment(path: &str, key: &str) -> Request {
    Request::post(path).key(key).body("amount=1")
}

#[tokio::test(flavor = "multi_thread")]
async fn two_listeners_run_a_payment_once_and_the_commands_find_them_as_written() {
    let site = Site::new().await;
    let running = split(&site.folder, site.private.path());
    let mut envoy = site.start_split(&running).await;

    assert_eq!(site.ask(&Request::get("/about")).await.text(), "a shop");
    let first = site.ask(&payment("/payments", "plain")).await;
    assert!(
        site.ask(&payment("/payments", "plain"))
            .await
            .replays(&first)
    );
    let runs = site.service.runs_of("plain");
    assert_eq!((runs.len(), runs[0].header("x-version")), (1, Some("1.10")));

    let mut curl = Command::new("curl");
    curl.args([
        "-si",
        "--noproxy",
        "*",
        "--cacert",
        "chain.pem",
        "-d",
        "amount=1",
    ])
    .args(["-H", "Idempotency-Key: secure"])
    .arg(format!("https://{}/payments", site.secure.addr()))
    .current_dir(site.folder.0.path());
    for _ in 0..2 {
        let answer = process::run(&mut curl);
        assert!(answer.starts_with("HTTP/2 20"), "{answer}");
    }
    assert_eq!(site.service.executions_of("secure"), 1);

    // Other rules, a longer time limit, and another cluster.
    let till = FakeService::start().await;
    let clusters = format!("  clusters:\n{}", cluster("till", till.addr().port()));
    site.folder.edit(ENVOY, "  clusters:\n", &clusters);
    site.folder
        .edit(ENVOY, "cluster: shop, timeout", "cluster: till, timeout");
    let rule = "prefix: /pay } }\n  execute_timeout: 200s";
    site.folder.edit(SETTINGS, "prefix: /payments } }", rule);
    site.reload(&running).await;

    let first = site.ask(&payment("/payouts", "new")).await;
    assert!(site.ask(&payment("/payouts", "new")).await.replays(&first));
    assert_eq!(till.executions_of("new"), 1);

    let of_parts = site.reading().await;
    let stats_of_parts = site.stats_names().await;
    let compared = site.folder.run("protect").expect(0, "");
    let drain = format!("drain http://{}", site.admin.addr());
    let drained = site.folder.run(&drain).expect(0, "");
    for text in [compared.err, drained.err] {
        assert!(
            !text.contains("[changed-") && !text.contains("compared only"),
            "{text}"
        );
    }
    envoy.kill();

    let _envoy = site.start("protected.yaml".as_ref()).await;
    let mut lost_stats = site.stats_names().await;
    // Envoy 1.36 gives the counters of a composite filter another prefix. Nothing reads them.
    lost_stats.retain(|name| !stats_of_parts.contains(name) && !name.contains(".composite."));
    assert_eq!(lost_stats, BTreeSet::new());

    let of_output = site.reading().await;
    assert_eq!(of_parts.1, of_output.1);
    assert_eq!(of_parts.0.len(), of_output.0.len());
    for (joined, whole) in of_parts.0.iter().zip(&of_output.0) {
        assert_eq!(joined, whole);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_payment_keeps_its_route_and_its_pause_through_a_reload() {
    let site = Site::new().await;
    let waiting = "mode: enforce\n  execute_timeout: 2m\n  wait_for_service: 30s";
    site.folder.edit(SETTINGS, "mode: enforce", waiting);
    let running = split(&site.folder, site.private.path());
    let _envoy = site.start_split(&running).await;
    let refusals = async || {
        site.admin_text("/stats?filter=^http.idempotency_execute.*rq_5xx")
            .await
    };

    let messages = site.restart_service("--pause");
    assert!(!messages.contains("maintenance mode"), "{messages}");
    let before = refusals().await;
    let client = Client::connect(site.plain.addr(), Protocol::Http1).await;
    let pending = client.start(&payment("/payments", "one")).await.unwrap();
    eventually("the payment waits", async || refusals().await != before).await;

    // The route gets another ID.
    site.folder.edit(
        ENVOY,
        "timeout: 9s",
        "timeout: 9s, host_rewrite_literal: new",
    );
    site.reload(&running).await;
    let before = refusals().await;
    eventually("the payment tries again", async || {
        refusals().await != before
    })
    .await;
    assert_eq!(site.service.executions_of("one"), 0);

    site.restart_service("--resume");
    assert!(pending.finish().await.unwrap().ran());
    assert_eq!(site.service.executions_of("one"), 1);

    // The comparisons with the running Envoy find a real change, and no other.
    let dump = site
        .private
        .put("dump.json", &site.admin_text("/config_dump").await);
    let against = format!("validate protected.yaml --against {dump}");
    let unchanged = site.folder.run(&against);
    assert!(
        !format!("{unchanged:?}").contains("[changed-"),
        "{unchanged:?}"
    );
    let output = site.folder.text("protected.yaml");
    let output = output.replace(r#""scope": "shared""#, r#""scope": [{ "constant": "a" }]"#);
    site.folder.0.put("protected.yaml", &output);
    site.folder.run(&against).expect(1, "[changed-scope]");
    site.folder
        .run("shadow")
        .expect(1, "uses a different scope");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_payment_passes_while_envoy_lacks_the_filter() {
    let site = Site::new().await;
    let running = split(&site.folder, site.private.path());
    site.folder.0.put("idempotency.wasm", "no module");

    let _envoy = site.start_split(&running).await;

    assert_eq!(site.ask(&payment("/payments", "one")).await.status, 500);
    assert_eq!(site.service.requests().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn run_ends_with_a_route_that_envoy_would_refuse_in_the_output() {
    for (from, to) in [
        ("timeout: 9s", "timeout: 9s, host_rewrite_litteral: new"),
        ("cluster: shop, timeout", "cluster: shoop, timeout"),
    ] {
        let site = Site::new().await;
        let output = String::from_utf8(fresh_output(&site.folder)).unwrap();
        site.folder
            .0
            .put("protected.yaml", &edit(&output, from, to));

        let mut run = command(&["run"]);
        run.current_dir(site.folder.0.path())
            .env("ENVOY_PATH", binary());
        let mut run = Process::start(run, site.private.put("run.log", ""));

        let code = poll_until(START_PATIENCE, "run ends", async || run.exited()).await;
        let said = run.output();
        assert!(
            !code.success() && said.contains("Envoy has rejected"),
            "{said}"
        );
    }
}
