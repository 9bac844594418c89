//! An application behind nginx and `run`, set up as a user would, and its client.
//!
//! The client speaks HTTPS to nginx, which has the shipped nginx.conf. `init` writes the rule,
//! which covers the paths below `/api/`.

use reqwest::header::HeaderMap;
use reqwest::{Certificate, Client, RequestBuilder};
use serde_json::Value;
use tempfile::TempDir;
use testkit::cli::Running;
use testkit::process::run;
use testkit::{PATIENCE, Port, Tls};

use crate::application::Application;
use crate::command::command;
use crate::nginx::Nginx;

pub struct DeployedApp<'a> {
    pub application: &'a Application,
    pub nginx: Nginx,
    pub client: Client,
    _run: Running,
    /// The port of `run`.
    pub port: Port,
    folder: TempDir,
}

impl<'a> DeployedApp<'a> {
    /// `options` are those of `init`.
    pub async fn start(application: &'a Application, options: &[&str]) -> Self {
        let (folder, port, tls) = (
            tempfile::tempdir().unwrap(),
            Port::new(),
            Tls::new("IP:127.0.0.1"),
        );
        let (upstream, listen) = (
            format!("http://{}", application.addr()),
            port.addr().to_string(),
        );

        let init = [
            "init",
            "--upstream",
            &upstream,
            "--listen",
            &listen,
            "--path",
            "/api/",
        ];
        run(command(folder.path(), &init).args(options));
        let running = Running::spawn(command(folder.path(), &["run"])).await;
        let nginx = Nginx::shipped(&tls, port.addr()).await;

        idempotency_transport::tls::install_provider();
        let client = Client::builder()
            .tls_certs_only([
                Certificate::from_pem(&std::fs::read(tls.certificate()).unwrap()).unwrap(),
            ])
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .timeout(PATIENCE);

        Self {
            application,
            nginx,
            client: client.build().unwrap(),
            _run: running,
            port,
            folder,
        }
    }

    pub fn get(&self, path: &str) -> RequestBuilder {
        self.client.get(format!("{}{path}", self.nginx.url))
    }

    pub fn post(&self, path: &str) -> RequestBuilder {
        self.client.post(format!("{}{path}", self.nginx.url))
    }

    /// Runs a subcommand in the folder of idempotency.yaml. It must succeed.
    pub fn operate(&self, arguments: &[&str]) {
        run(&mut command(self.folder.path(), arguments));
    }
}

/// A whole response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

impl Answer {
    pub async fn to(request: RequestBuilder) -> Self {
        let response = request.send().await.unwrap();
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Self {
            status,
            headers,
            text: response.text().await.unwrap(),
        }
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{self:#?}");
        self
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }

    /// The value of a cookie that it sets.
    pub fn cookie(&self, name: &str) -> String {
        let mut lines = self
            .headers
            .get_all("set-cookie")
            .iter()
            .map(|line| line.to_str().unwrap());
        let rest = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        rest.unwrap_or_else(|| panic!("no {name}: {self:#?}"))
            .split(';')
            .next()
            .unwrap()
            .to_owned()
    }
}
