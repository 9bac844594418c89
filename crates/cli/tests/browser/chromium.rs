//! A headless Chromium that reaches only 127.0.0.1, and its driver.

use std::process::Command;

use fantoccini::wd::WebDriverCompatibleCommand;
use fantoccini::{Client, ClientBuilder};
use hyper::Method;
use hyper_util::client::legacy::connect::HttpConnector;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Port, Process};
use url::Url;

/// The flags keep Chromium off the network, and make it cheap to run. No flag stops the look-up of
/// an IPv6 route, which connects a UDP socket to a public address and sends nothing.
const FLAGS: [&str; 16] = [
    "--headless",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    // A proxy would resolve names itself.
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-quic",
    "--disable-sync",
    "--disable-extensions",
    "--disable-component-extensions-with-background-pages",
    // The first four use the network, and the others prepare pages that nobody opens.
    "--disable-features=AutofillServerCommunication,NetworkTimeServiceQuerying,OptimizationHints,Translate,\
        BackForwardCache,PreloadTopChromeWebUI,SpareRendererForSitePerProcess,WebUIOmniboxAimPopup,WebUIOmniboxPopup",
    "--no-first-run",
    "--password-store=basic",
    "--disable-gpu",
    "--disable-background-timer-throttling",
    "--disable-smooth-scrolling",
    "--hide-scrollbars",
];

/// The browser and its driver, which are both killed when this is dropped.
pub struct Chromium {
    pub client: Client,
    _driver: Process,
    _browser: Group,
    _home: TempDir,
}

/// A process with those that it has started.
struct Group(Process);

impl Chromium {
    /// The driver is attached to a running browser: one that it had started itself would outlive
    /// it.
    pub async fn start() -> Self {
        for (program, package) in [
            ("chromium", "chromium"),
            ("chromedriver", "chromium-driver"),
        ] {
            let path = std::env::var_os("PATH").unwrap_or_default();
            let is_installed =
                std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
            assert!(
                is_installed,
                "{program} is missing: apt-get install {package}"
            );
        }

        let (home, browser_port, driver_port) =
            (tempfile::tempdir().unwrap(), Port::new(), Port::new());
        let serve = async |program: &str, arguments: &[&str], port: &Port| {
            let mut command = Command::new(program);
            command
                .args(arguments)
                .env_clear()
                .env("PATH", std::env::var_os("PATH").unwrap());
            command.env("HOME", home.path()).env("TMPDIR", home.path());
            // Chromium would otherwise look for the machine's buses.
            command
                .env("DBUS_SESSION_BUS_ADDRESS", "disabled:")
                .env("DBUS_SYSTEM_BUS_ADDRESS", "disabled:");
            let log = home.path().join(format!("{program}.log"));
            Process::serving(command, log, port.addr())
                .await
                .unwrap_or_else(|why| panic!("{why}"))
        };

        let debugging = format!("--remote-debugging-port={}", browser_port.number());
        let profile = format!("--user-data-dir={}/profile", home.path().display());
        let mut arguments = [&FLAGS[..], &[&debugging, &profile, "about:blank"]].concat();
        // The sandbox doesn't start as root.
        arguments.extend(geteuid().is_root().then_some("--no-sandbox"));
        let browser = Group(serve("chromium", &arguments, &browser_port).await);

        let driver = serve(
            "chromedriver",
            &[&format!("--port={}", driver_port.number())],
            &driver_port,
        )
        .await;

        let capabilities = json!({
            "goog:chromeOptions": {"debuggerAddress": browser_port.addr().to_string()},
            "goog:loggingPrefs": {"browser": "ALL"},
        });
        let client = ClientBuilder::new(HttpConnector::new())
            .capabilities(serde_json::from_value(capabilities).unwrap())
            .connect(&format!("http://{}", driver_port.addr()))
            .await
            .expect("a session of chromedriver");

        Self {
            client,
            _driver: driver,
            _browser: browser,
            _home: home,
        }
    }

    /// Calls a method of the DevTools protocol in the current tab.
    pub async fn devtools(&self, method: &str, parameters: Value) -> Value {
        let call = Extension(
            "goog/cdp/execute",
            json!({"cmd": method, "params": parameters}),
        );
        self.client
            .issue_cmd(call)
            .await
            .unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    /// The entries of the browser's log since the last call.
    pub async fn take_log(&self) -> Vec<Value> {
        let entries = self
            .client
            .issue_cmd(Extension("se/log", json!({"type": "browser"})))
            .await;
        serde_json::from_value(entries.unwrap()).unwrap()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The group has the id of its first process, which `Process` reaps only after this.
        let _ = kill_process_group(
            Pid::from_raw(self.0.pid().cast_signed()).unwrap(),
            Signal::KILL,
        );
    }
}

/// A command that chromedriver has beyond WebDriver: its path and its body.
#[derive(Debug)]
struct Extension(&'static str, Value);

impl WebDriverCompatibleCommand for Extension {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, url::ParseError> {
        base.join(&format!("session/{}/{}", session.unwrap(), self.0))
    }

    fn method_and_body(&self, _: &Url) -> (Method, Option<String>) {
        (Method::POST, Some(self.1.to_string()))
    }
}
