//! `run` waits for a busy Envoy, but not for one that hangs. The tests set the clock of the command
//! ahead, through `slow_envoy.c`.
//!
//! Envoy counts as busy while a process of its group uses the CPU, and as hung after 60 idle
//! seconds.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use testkit::cli::{Running, command, url};
use testkit::envoy::binary;
use testkit::scratch::Scratch;
use testkit::{FakeService, Port, Process, Protocol, Request, eventually, new_payment, send_once};

const RULES: &str = "rules: [{ name: pay, scope: shared, match: { path: { prefix: /pay } } }]";
/// A shell script that uses the CPU until the file `busy` is removed, at the latest with the
/// folder.
const SPIN: &str = ": > busy; while [ -e busy ]; do :; done";
const DAY: u64 = 86_400;

/// The folder in which the command runs, with its configuration, its clock and its `ENVOY_PATH`.
struct SlowEnvoyFixture {
    service: FakeService,
    scratch: Scratch,
}

impl SlowEnvoyFixture {
    /// `script` stands in for Envoy, and finds the real one in `$ENVOY`.
    async fn new(script: &str) -> Self {
        let scratch = Scratch::with_files(&[
            ("clock.c", include_str!("slow_envoy.c")),
            ("skipped", ""),
            ("idempotency.yaml", RULES),
        ]);
        testkit::process::run(
            Command::new("cc")
                .current_dir(scratch.path())
                .args(["-shared", "-fPIC", "-o", "clock.so", "clock.c", "-ldl"]),
        );

        let script = format!(
            "#!/bin/sh\nunset LD_PRELOAD\n[ \"$1\" != --version ] || exec \"$ENVOY\" --version\n{script}\n"
        );
        scratch.put_program("envoy", &script);

        let service = FakeService::start().await;
        Self { service, scratch }
    }

    fn command(&self, options: &[&str]) -> Command {
        let folder = self.scratch.path();
        let mut command = command(&["run", "--upstream", &url(&self.service)]);
        command
            .args(["--config", "idempotency.yaml"])
            .args(options)
            .current_dir(folder)
            .env("TMPDIR", folder)
            .env("ENVOY", binary())
            .env("ENVOY_PATH", folder.join("envoy"))
            .env("LD_PRELOAD", folder.join("clock.so"))
            .env("SKIPPED", folder.join("skipped"));
        command
    }

    fn start(&self, options: &[&str]) -> Process {
        Process::start(self.command(options), self.scratch.path().join("output"))
    }

    /// Sets the command's clock ahead: each byte of the file `skipped` is one second.
    fn skip(&self, seconds: u64) {
        let path = self.scratch.path().join("skipped");
        let file = File::options().write(true).open(path).unwrap();
        file.set_len(file.metadata().unwrap().len() + seconds)
            .unwrap();
    }

    /// Sets the clock ahead, a second at a time, until `holds`.
    async fn skip_until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        eventually(what, async || {
            self.skip(1);
            holds()
        })
        .await;
    }

    async fn wait_until_busy(&self) {
        let busy = self.scratch.path().join("busy");
        eventually("the work begins", async || busy.exists()).await;
    }

    /// Sets the clock ahead until the command reports that it has waited for a day, and ends
    /// `SPIN`.
    async fn work_for_a_day(&self, process: &Process) {
        self.skip_until("the first report", || {
            let output = process.output();
            assert!(!output.contains("error"), "{output}");
            output.contains("waiting_for_envoy")
        })
        .await;

        self.skip(DAY);
        process
            .wait_object("the report of a day", |event| {
                event["event"] == "waiting_for_envoy" && event["seconds"].as_u64() >= Some(DAY)
            })
            .await;
        fs::remove_file(self.scratch.path().join("busy")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_lasts_as_long_as_envoy_works_also_behind_a_script() {
    // The first script replaces itself with Envoy after its work. The second runs both as children.
    for script in [
        format!("{SPIN}; exec \"$ENVOY\" \"$@\""),
        format!("({SPIN}); \"$ENVOY\" \"$@\""),
    ] {
        assert_start_outlasts_a_day_of_work(&script).await;
    }
}

/// While `script` works, the command is alive but not ready. Afterwards it protects payments.
async fn assert_start_outlasts_a_day_of_work(script: &str) {
    let fixture = SlowEnvoyFixture::new(script).await;
    let (clients, probes) = (Port::new(), Port::new());
    let mut process = fixture.start(&[
        "--json",
        &format!("--listen={}", clients.addr()),
        &format!("--admin-listen={}", probes.addr()),
    ]);
    let ask = async |port: &Port, request: &Request| {
        let response = send_once(port.addr(), Protocol::Http1, request).await;
        response.unwrap()
    };

    fixture.wait_until_busy().await;
    assert_eq!(ask(&probes, &Request::get("/healthz")).await.status, 200);
    assert_eq!(ask(&probes, &Request::get("/readyz")).await.status, 503);

    fixture.work_for_a_day(&process).await;
    process.wait_event("listening").await;
    assert_eq!(ask(&probes, &Request::get("/readyz")).await.status, 200);

    let (key, payment) = new_payment("/pay");
    let first = ask(&clients, &payment).await;
    assert!(ask(&clients, &payment).await.replays(&first));
    assert_eq!(fixture.service.executions_of(&key), 1);

    process.terminate();
    assert_eq!(process.exit_code().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_start_is_also_reported_as_text() {
    let fixture = SlowEnvoyFixture::new(SPIN).await;
    let process = fixture.start(&["--listen=0"]);

    fixture.wait_until_busy().await;
    fixture
        .skip_until("the report", || {
            process.output().contains("still waiting for Envoy after ")
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_fails_if_envoy_is_stopped_or_only_answers_polls() {
    // An Envoy that has the admin interface which the command polls, and never gets a listener.
    // It creates the file `answers` once it runs, and so does the script that stops itself.
    let only_admin = r#"exec "$ENVOY" --disable-hot-restart --admin-address-path answers \
        --config-yaml "admin: { address: { pipe: { path: '${2%/*}/admin.sock' } } }""#;

    for script in [": > answers; kill -STOP $$", only_admin] {
        let fixture = SlowEnvoyFixture::new(script).await;
        let mut process = fixture.start(&["--listen=0"]);
        let answers = fixture.scratch.path().join("answers");
        eventually("Envoy runs", async || answers.exists()).await;

        fixture
            .skip_until("the command ends", || process.exited().is_some())
            .await;
        let output = process.output();
        assert_eq!(process.exit_code().await, Some(2), "{output}");
        assert!(
            output.contains("Envoy did not start: it was idle for 60 s"),
            "{output}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_waits_for_an_envoy_that_works_and_fails_on_one_that_hangs() {
    let fixture = SlowEnvoyFixture::new("exec \"$ENVOY\" \"$@\"").await;
    let running = Running::from_command(fixture.command(&["--json", "--listen=0"])).await;

    // Envoy's process ID is also that of its group.
    let envoy = running.envoy();
    let group = envoy.file_name().unwrap().to_str().unwrap();
    let group: i32 = group.parse().unwrap();

    let signal =
        |name: &str| testkit::process::run(Command::new("kill").args([name, &group.to_string()]));
    let mute = || signal("-STOP");
    let unmute = || signal("-CONT");

    // Envoy doesn't answer, but a process of its group works. So the change, which extends the rule
    // to `/refund`, waits for a day.
    mute();
    let mut work = Command::new("sh")
        .args(["-c", SPIN])
        .current_dir(fixture.scratch.path())
        .process_group(group)
        .spawn()
        .unwrap();
    fixture.wait_until_busy().await;
    fixture
        .scratch
        .put("idempotency.yaml", &RULES.replace("/pay", "/"));
    fixture.work_for_a_day(&running.process).await;
    work.wait().unwrap();

    unmute();
    running.process.wait_event("reloaded").await;
    let (key, refund) = new_payment("/refund");
    let first = running.ask(&refund).await;

    // Envoy doesn't answer and no process works, so the next change fails.
    mute();
    let off = RULES
        .replace("/pay", "/")
        .replace("name: pay", "name: pay, mode: off");
    fixture.scratch.put("idempotency.yaml", &off);
    fixture
        .skip_until("the change fails", || {
            running.output().contains("Envoy did not answer")
        })
        .await;

    // The previous rule still covers `/refund`.
    unmute();
    assert!(running.ask(&refund).await.replays(&first));
    assert_eq!(fixture.service.executions_of(&key), 1);
}
