//! Starts nginx, with deploy/run/nginx.conf or with a test's own settings. It ends when dropped.

use std::net::SocketAddr;
use std::process::Command;

use tempfile::TempDir;
use testkit::{Port, Process, Tls};

use crate::command::{path_with_sbin, replaced, shipped};

pub struct Nginx {
    _process: Process,
    pub url: String,
    port: Port,
    _folder: TempDir,
}

impl Nginx {
    /// The shipped file, with other ports and paths.
    pub async fn shipped(tls: &Tls, run: SocketAddr) -> Self {
        let port = Port::new();
        let changes = [
            ("listen 443", &*format!("listen {}", port.addr())),
            ("127.0.0.1:10000", &run.to_string()),
            ("/etc/ssl/certs/api.example.com.pem", &tls.certificate()),
            ("/etc/ssl/private/api.example.com.key", &tls.key()),
        ];
        Self::start("https", port, &replaced(&shipped("nginx.conf"), &changes)).await
    }

    /// A server without TLS whose only location has this one directive.
    pub async fn with_only(directive: &str) -> Self {
        let port = Port::new();
        let server = format!(
            "server {{ listen {}; location / {{ {directive}; }} }}",
            port.addr()
        );
        Self::start("http", port, &server).await
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// `server` has the content of the block `http`, and must listen on `port`.
    pub async fn start(scheme: &str, port: Port, server: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {kind};"));
        // Workers would outlive a killed master.
        let main = "daemon off; master_process off; pid pid; error_log stderr; events {}";
        let text = format!(
            "{main}\nhttp {{ access_log off; {}\n{server}\n}}",
            paths.concat()
        );
        std::fs::write(folder.path().join("nginx.conf"), text).unwrap();
        let mut nginx = Command::new("nginx");
        nginx
            .env("PATH", path_with_sbin())
            .arg("-p")
            .arg(folder.path())
            .args(["-c", "nginx.conf"]);
        let process = Process::serving(nginx, folder.path().join("log"), port.addr()).await;
        let (process, url) = (
            process.unwrap_or_else(|why| panic!("{why}")),
            format!("{scheme}://{}", port.addr()),
        );
        Self {
            _process: process,
            url,
            port,
            _folder: folder,
        }
    }
}
