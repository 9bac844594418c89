//! A user of 0.8.0's `protect.sh` moves to `idempotency protect`, as the manual says.
//!
//! `guide-0.8.0/` is that user's folder once the rule is enforced: the files of that release's
//! guide, and the `protected.yaml` that its command made of them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use testkit::Rng;
use testkit::cli::{Cli, run_in};
use testkit::files::{read, yaml_after};

use super::audit::Version;
use super::clients::Clients;
use super::design::Design;
use super::plan::Delivery;
use super::proxy::Proxy;
use super::recording::Recording;
use super::workplace::{self, Workplace};

const FOLDER: &str = "tests/system/transitions/guide-0.8.0";
const FILES: [&str; 4] = [
    "envoy.yaml",
    "idempotency.yaml",
    "protect.sh",
    "protected.yaml",
];
const PASSWORD: &str = "change-me";

/// Each run prints this warning, whatever has changed, because the sample has no authentication.
const STANDING_WARNING: &str = "no filter sets x-account-id";

struct User {
    workplace: Workplace,
}

impl User {
    async fn from_recording(recording: &Recording) -> Self {
        let workplace = Workplace::start(recording).await;
        let set_password = format!("CONFIG SET requirepass {PASSWORD}");
        workplace.redis().command(&set_password).await;

        let user = Self { workplace };
        user.save("password", PASSWORD);
        for name in FILES {
            let text = read(format!("{FOLDER}/{name}"));
            user.save(name, &user.with_real_ports(&text));
        }
        if let Some(module) = workplace::old_module() {
            fs::copy(module, user.workplace.path().join("idempotency.wasm")).unwrap();
        }

        user
    }

    /// Adds the reference's section `envoy` to `idempotency.yaml`, which `protect` needs.
    fn add_section(&self) {
        let section = yaml_after("docs/operate/upgrade.md", "<!-- move: section -->");
        let settings = self.file("idempotency.yaml") + &self.with_real_ports(&section);

        self.save("idempotency.yaml", &settings);
    }

    fn protect(&self) {
        let ended = run_in(self.workplace.path(), &["protect"]).expect(0, "wrote protected.yaml");

        assert_quiet_comparison(&ended.err);
    }

    fn run_script(&self) {
        let programs = Path::new(Cli::path()).parent().unwrap().display();
        let output = Command::new("sh")
            .arg("protect.sh")
            .current_dir(self.workplace.path())
            .env("PATH", format!("{programs}:{}", env::var("PATH").unwrap()))
            .output()
            .unwrap();

        let messages = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{messages}");
        assert_quiet_comparison(&messages);
    }

    fn file(&self, name: &str) -> String {
        read(self.workplace.path().join(name))
    }

    fn save(&self, name: &str, text: &str) {
        fs::write(self.workplace.path().join(name), text).unwrap();
    }

    fn with_real_ports(&self, text: &str) -> String {
        let redis = self.workplace.redis().addr().port();
        let service = self.workplace.ledger().addr().port();

        text.replace("port_value: 3000", &format!("port_value: {service}"))
            .replace("port_value: 6390 ", &format!("port_value: {redis} "))
            .replace("127.0.0.1:6390", &format!("127.0.0.1:{redis}"))
    }
}

/// Asserts that the new file was compared with the previous one, and that no change was found.
#[track_caller]
fn assert_quiet_comparison(messages: &str) {
    for warning in messages.lines().filter(|line| line.starts_with("warning:")) {
        assert!(warning.contains(STANDING_WARNING), "{messages}");
    }

    for sign in ["[changed-", "[not-compared]", "first run"] {
        assert!(!messages.contains(sign), "{messages}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_payment_runs_twice_while_two_envoys_move_to_protect() {
    let recording = Recording::start();
    let user = User::from_recording(&recording).await;
    let (folder, legacy) = (user.workplace.path(), user.file("protected.yaml"));
    let mut proxies: [Proxy; 2] = tokio::join!(
        Proxy::start_as_documented(folder, &legacy),
        Proxy::start_as_documented(folder, &legacy),
    )
    .into();
    let addresses = proxies.each_ref().map(Proxy::addr);
    let clients = Clients::start(addresses, &recording, &mut Rng::new(1));
    // A sample is some payments that both Envoys have just served.
    let mut earlier = clients.sample().await;

    user.add_section();
    user.protect();
    let protected = user.file("protected.yaml");
    assert_ne!(protected, legacy);

    // The Envoys get the new file one after the other. After each, no earlier payment runs again.
    for proxy in &mut proxies {
        proxy.deliver(&protected, Delivery::DrainAndRestart).await;

        earlier.extend(clients.sample().await);
        let ran_again = clients.retry(&earlier).await;
        assert_eq!(ran_again, 0);
    }
    clients.stop().await;

    // The audit allows a second run only after a change that printed a warning. This records the
    // whole test as one version without warnings, so it allows none.
    recording.add_version(Version {
        label: "the move".to_owned(),
        design: Design::default(),
        messages: String::new(),
        delivery: Duration::ZERO..=recording.now(),
    });
    let history = recording.finish();
    let (answers, runs) = (history.answers.len(), history.runs.len());
    println!("{answers} answers, {runs} runs");

    let faults = history.audit();
    assert!(faults.kinds().is_empty(), "{faults}");
    // The history is not empty, and has retries.
    assert!(runs >= earlier.len() && answers > runs);
}

#[tokio::test]
async fn the_script_and_protect_accept_each_others_output() {
    let user = User::from_recording(&Recording::start()).await;
    user.run_script();

    user.add_section();
    user.protect();
    user.run_script();
    user.protect();
}
