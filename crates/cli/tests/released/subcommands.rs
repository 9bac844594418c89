//! The JSON members, exit codes, codes of findings and metrics of the newest release's command.
//!
//! The lower bounds on the number of compared facts catch an incomplete fixture.

use std::path::Path;

use serde_json::json;
use testkit::cli::Running;
use testkit::files::read;
use testkit::*;

use crate::build::{Build, NEWEST, labelled, prepared};
use crate::changes::assert_intended;
use crate::fixture::{Facts, assert_kept, command, describe, fixture};
use crate::serving;

const RULES: &str = "\
store: { redis: { timeout: 8s } }
defaults: { scope: [{ header: x-account-id }], execution: detached }
rules:
- { name: calls, match: { path: { prefix: /shop. } }, grpc: protect }
- { name: pay, match: { path: { prefix: /pay } } }
";

#[tokio::test]
async fn the_subcommands_on_files_print_the_released_members() {
    let observe = async |build| {
        let (folder, mut facts) = (tempfile::tempdir().unwrap(), Facts::new());
        let write =
            |name: &str, content: &[u8]| std::fs::write(folder.path().join(name), content).unwrap();
        write(
            "old.json",
            plugin_with(json!({"grpc": "protect"}))
                .to_string()
                .as_bytes(),
        );
        write(
            "new.json",
            plugin_with(json!({"scope": [{"header": "x-tenant"}]}))
                .to_string()
                .as_bytes(),
        );
        write("call.bin", &grpc::frame(grpc::field(1, "amount=1")));

        let call = "--path /shop.Payments/Create -H content-type:application/grpc -H x-account-id:alice --body call.bin";
        for line in [
            "init --scope header:x-account-id own.yaml",
            "init --scope header:x-account-id own.yaml --rate 5",
            "init --recipe stripe --recipe github -",
            "module module.wasm",
            "module old.json",
            "envoy-snippet old.json",
            "validate own.yaml",
            "validate new.json --against old.json",
            "validate new.json --against old.json --allow changed-scope",
            "explain old.json --curl 'curl http://shop.test/pay -H idempotency-key:1 -H x-account-id:alice -d 1'",
            &format!("explain old.json {call} -H idempotency-key:1"),
            &format!("explain old.json {call}"),
            "verify --dry-run --curl 'curl http://shop.test/pay -H idempotency-key:1 -d amount=1'",
            "verify --curl 'curl http://shop.test/pay -H idempotency-key:1 -d amount=1'",
        ] {
            let output = command(build, folder.path(), &format!("--json {line}"));
            output.describe(
                line,
                &["severity", "code", "kind", "status", "valid"],
                &mut facts,
            );
        }
        facts
    };

    assert!(assert_kept(NEWEST, "output-files", observe).await > 100);
}

/// The codes in a release's source, one a line.
fn codes(build: Build) -> String {
    let table = read(build.source().join("crates/setup/check/src/codes.rs"));
    let codes = table
        .lines()
        .filter_map(|line| line.split_once(" = \"")?.1.strip_suffix("\" {"));
    // `--allow` doesn't take the code `config`: such a finding is allowed by the name of its
    // setting.
    codes
        .filter(|code| *code != "config")
        .map(|code| format!("{code}\n"))
        .collect()
}

#[tokio::test]
async fn every_released_code_of_a_finding_can_be_allowed() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(
        folder.path().join("plugin.json"),
        default_plugin().to_string(),
    )
    .unwrap();

    let allowing = |codes: &str| {
        let flags: String = codes
            .lines()
            .map(|code| format!(" --allow {code}"))
            .collect();
        command(
            Build::Today,
            folder.path(),
            &format!("validate --json plugin.json{flags}"),
        )
        .values()
        .remove(0)
    };

    let codes = fixture(NEWEST, "codes", async |build| codes(build)).await;
    assert!(codes.lines().count() > 90);
    let mistakes = allowing(&codes)["allow_mistakes"].take();
    let unknown: Vec<&str> = mistakes
        .as_array()
        .unwrap()
        .iter()
        .map(|mistake| mistake.as_str().unwrap())
        .collect();
    assert_intended(NEWEST, "codes", &unknown);

    // An unknown code is a mistake, so the check above can fail.
    assert_ne!(allowing("no-such-code")["allow_mistakes"], json!([]));
}

/// Makes each subcommand print every kind of event once. `serving::stop` turns the events into
/// facts.
#[tokio::test(flavor = "multi_thread")]
async fn run_verify_and_the_console_print_the_released_members() {
    let observe = async |build| {
        let (redis, service, folder) = (
            Redis::start().await,
            FakeService::start().await,
            tempfile::tempdir().unwrap(),
        );
        let (folder, mut facts) = (folder.path(), Facts::new());
        // The rename keeps `run` from reading half a file.
        let rules = |text: &str| {
            std::fs::write(folder.join("draft"), text).unwrap();
            std::fs::rename(folder.join("draft"), folder.join("rules.yaml")).unwrap();
        };
        rules(RULES);
        std::fs::write(folder.join("password"), "secret").unwrap();
        service
            .respond("/pay/fail", Reply::status(500))
            .respond("/shop.Payments/Create", Reply::grpc_echo());

        let (store, admin) = (format!("--redis redis://{}", redis.addr()), Port::new());
        let places = format!(
            "--upstream http://{} --listen 127.0.0.1:0 --admin {}",
            service.addr(),
            admin.addr()
        );
        let mut run = serving::start_run(
            build,
            folder,
            &format!("run {places} {store} --config rules.yaml --console"),
        )
        .await;
        let listening = run.process.wait_event("listening").await;

        resolve_a_failed_payment(&run, &service, listening["console"].as_str().unwrap()).await;
        send_a_grpc_call(&run).await;
        describe_verify(
            build,
            folder,
            listening["url"].as_str().unwrap(),
            &mut facts,
        )
        .await;

        // Another scope is refused as a reload. Shadow mode is accepted with a warning.
        rules(&RULES.replace("x-account-id", "x-tenant"));
        run.process.wait_event("reload_failed").await;
        rules(&RULES.replace("name: pay,", "name: pay, mode: shadow,"));
        run.process.wait_event("reloaded").await;
        run.process.wait_event("warning").await;
        serving::stop(&mut run.process, "run", &mut facts).await;

        let mut console = serving::start(
            build,
            folder,
            &format!("console {store} --listen 127.0.0.1:0"),
        );
        console.wait_event("console").await;
        serving::stop(&mut console, "console", &mut facts).await;

        // A start that fails prints an error.
        let nowhere = Port::new();
        let line = format!(
            "run {places} --scope shared --redis redis://{} --redis-password-file password",
            nowhere.addr()
        );
        let mut unreachable = serving::start(build, folder, &line);
        unreachable.exit_code().await;
        serving::stop(&mut unreachable, "run without Redis", &mut facts).await;
        facts
    };

    assert!(assert_kept(NEWEST, "output-run", observe).await > 50);
}

/// A payment fails, and an operator resolves it in the console, which prints an audit line.
async fn resolve_a_failed_payment(run: &Running, service: &FakeService, console_url: &str) {
    let addr = run.addr;
    let (key, failing) = new_payment("/pay/fail");
    send_once(addr, Protocol::Http1, &failing).await.unwrap();
    let refused = send_once(addr, Protocol::Http1, &failing).await.unwrap();
    assert_eq!(
        (refused.kind(), service.executions_of(&key)),
        (refusal(424, "failed"), 1)
    );

    let operator = Operator::sign_in(console_url).await;
    let record = operator.find(&refused.text()).await;
    operator
        .change(
            &record,
            &[("action", "resolve"), ("status", "201"), ("body", "paid")],
        )
        .await;
    run.process.wait_event("audit").await;
}

/// The line of a gRPC call has members that the line of an HTTP request lacks.
async fn send_a_grpc_call(run: &Running) {
    let (_, call) = grpc::new_call("/shop.Payments/Create");
    send_once(run.addr, Protocol::Http2, &call).await.unwrap();
    run.process
        .wait_object("a call", |object| object["grpc_status"].is_string())
        .await;
}

/// Runs `verify` against `url`, and adds its exit code and the members of its report.
async fn describe_verify(build: Build, folder: &Path, url: &str, facts: &mut Facts) {
    let curl = format!("curl {url}/pay -H idempotency-key:1 -H x-account-id:alice -d amount=1");
    let verify = prepared(
        build,
        folder,
        &format!("verify --json --yes --skip hang-up,race --curl '{curl}'"),
    );
    let report = tokio::process::Command::from(verify)
        .output()
        .await
        .unwrap();
    facts.insert(format!(
        "verify: exit code {}",
        report.status.code().unwrap()
    ));
    describe(
        "verify: ",
        &serde_json::from_slice(&report.stdout).unwrap(),
        &[],
        facts,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_service_has_the_released_members_paths_and_metrics() {
    let redis = Redis::start().await;
    let observe = async |build| {
        let (folder, mut facts) = (tempfile::tempdir().unwrap(), Facts::new());
        let addresses = "--listen 127.0.0.1:0 --admin-listen 127.0.0.1:0";
        let line = format!(
            "serve-store --redis redis://{} {addresses} --drain-time 100ms",
            redis.addr()
        );
        let mut service = serving::start(build, folder.path(), &line);

        let printed = service
            .wait_object("its address", |object| object["admin_listen"].is_string())
            .await;
        let admin = printed["admin_listen"].as_str().unwrap().parse().unwrap();

        let get = async |path| {
            send_once(admin, Protocol::Http1, &Request::get(path))
                .await
                .unwrap()
        };
        for path in ["/healthz", "/readyz"] {
            eventually(path, async || get(path).await.status == 200).await;
        }
        describe_metrics(&get("/metrics").await.text(), &mut facts);

        serving::stop(&mut service, "serve-store", &mut facts).await;
        facts
    };

    assert!(assert_kept(NEWEST, "store-service", observe).await > 15);
}

#[tokio::test(flavor = "multi_thread")]
async fn settle_has_the_released_members_and_metrics() {
    let (redis, service) = tokio::join!(Redis::start(), FakeService::start());
    let observe = async |build| {
        let folder = tempfile::tempdir().unwrap();
        let plugin = on_redis(labelled(default_plugin()), Pace::PATIENT);
        std::fs::write(folder.path().join("plugin.json"), plugin.to_string()).unwrap();

        let places = format!(
            "--store redis://{} --url http://{}/settle",
            redis.addr(),
            service.addr()
        );
        let line = format!("settle {places} --config plugin.json --admin-listen 127.0.0.1:0");
        let mut settle = serving::start(build, folder.path(), &line);
        let admin = settle.wait_event("settle").await["admin_listen"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap();

        // Some gauges have no value before the first pass has ended.
        let metrics = testkit::poll_until(testkit::PATIENCE, "the first pass ends", async || {
            let metrics = send_once(admin, Protocol::Http1, &Request::get("/metrics"))
                .await
                .unwrap()
                .text();
            metrics
                .contains("# TYPE idempotency_settle_open_records ")
                .then_some(metrics)
        })
        .await;

        let mut facts = metrics
            .lines()
            .filter(|line| line.starts_with("# TYPE "))
            .map(str::to_owned)
            .collect();
        serving::stop(&mut settle, "settle", &mut facts).await;
        facts
    };

    assert!(assert_kept(NEWEST, "settle", observe).await > 5);
}

/// Adds the name and the labels of each series, and the type of each metric.
fn describe_metrics(metrics: &str, facts: &mut Facts) {
    let series = metrics
        .lines()
        .filter(|line| !line.starts_with('#') && !line.contains("_bucket{"));
    facts.extend(series.map(|line| line.rsplit_once(' ').unwrap().0.to_owned()));
    facts.extend(
        metrics
            .lines()
            .filter(|line| line.starts_with("# TYPE "))
            .map(str::to_owned),
    );
}
