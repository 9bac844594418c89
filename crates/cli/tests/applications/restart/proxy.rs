//! Starts the proxies that can stand between the filter and the service.
//!
//! Each forwards to a [`Shop`]. `lines` are further settings, such as those of
//! docs/reference/proxies.md.

use std::net::SocketAddr;
use std::process::Command;

use tempfile::TempDir;
use testkit::{Port, Process};

use crate::command::{path_with_sbin, replaced};
use crate::nginx::Nginx;
use crate::restart::page::SERVICE;
use crate::restart::shop::Shop;

pub enum Proxy {
    Nginx(Nginx),
    Other {
        _process: Process,
        port: Port,
        _folder: TempDir,
    },
}

impl Proxy {
    /// It keeps its connections, since only then would it send a request again.
    pub async fn nginx(shop: &Shop, lines: &str) -> Self {
        let port = Port::new();
        let settings = format!(
            r#"upstream shop {{ server {service}; keepalive 8; }}
            server {{
                listen {listen};
                {lines}
                location / {{ proxy_pass http://shop; proxy_http_version 1.1; proxy_set_header Connection ""; }}
            }}"#,
            service = shop.addr(),
            listen = port.addr(),
        );

        Self::Nginx(Nginx::start("http", port, &settings).await)
    }

    /// It hands PHP files to PHP-FPM as Debian's own configuration does, and one of them serves all
    /// paths.
    pub async fn apache(shop: &Shop, lines: &str) -> Self {
        let port = Port::new();
        let mut settings = String::new();
        for module in "mpm_event authz_core proxy proxy_fcgi rewrite".split(' ') {
            settings +=
                &format!("LoadModule {module}_module /usr/lib/apache2/modules/mod_{module}.so\n");
        }
        settings += &format!(
            r#"ServerName localhost
            Listen {listen}
            User #65534
            Group #65534
            PidFile pid
            ErrorLog error.log
            <FilesMatch "\.php$">
                SetHandler "proxy:fcgi://{service}"
            </FilesMatch>
            <VirtualHost *>
                DocumentRoot {root}
                {lines}
                RewriteEngine on
                RewriteRule ^ /shop.php [L]
            </VirtualHost>"#,
            listen = port.addr(),
            root = shop.folder().display(),
            service = shop.addr(),
        );

        // With -X, it has no children that could outlive it.
        Self::start("apache2 -X -d . -f settings", port, &settings).await
    }

    pub async fn caddy(shop: &Shop, lines: &str) -> Self {
        let port = Port::new();
        let lines = replaced(lines, &[(SERVICE, &shop.addr().to_string())]);
        let settings = format!(
            "{{\n admin off\n}}\nhttp://:{} {{\n bind 127.0.0.1\n{lines}\n}}",
            port.number()
        );

        let command = "caddy run --adapter caddyfile --config settings";
        Self::start(command, port, &settings).await
    }

    pub async fn haproxy(shop: &Shop) -> Self {
        let port = Port::new();
        let settings = format!(
            "listen shop
                mode http
                timeout connect 100ms
                timeout client 1m
                timeout server 1m
                bind {}
                server shop {}\n",
            port.addr(),
            shop.addr(),
        );

        Self::start("haproxy -f settings", port, &settings).await
    }

    pub fn addr(&self) -> SocketAddr {
        match self {
            Self::Nginx(nginx) => nginx.addr(),
            Self::Other { port, .. } => port.addr(),
        }
    }

    /// Runs `line` in a folder with the file `settings`.
    async fn start(line: &str, port: Port, settings: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("settings"), settings).unwrap();

        let (program, arguments) = line.split_once(' ').unwrap();
        let mut command = Command::new(program);
        command
            .args(arguments.split(' '))
            .current_dir(folder.path())
            .env_clear()
            .env("PATH", path_with_sbin())
            .env("HOME", folder.path());
        let process = Process::serving(command, folder.path().join("log"), port.addr()).await;

        Self::Other {
            _process: process.unwrap_or_else(|why| panic!("{why}")),
            port,
            _folder: folder,
        }
    }
}
