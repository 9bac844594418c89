//! Runs many protected files in one Envoy, which is far cheaper than an Envoy for each.
//!
//! Each file keeps its own listeners and clusters, under numbered names and on a port of its own.

use std::net::SocketAddr;
use std::process::Command;

use serde_json::{Value, json};
use testkit::{Envoy, PATIENCE, Port, Tls, poll_until, process};

/// Alice's token, with the claims `sub` and `email`.
const TOKEN: &str = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpc3N1ZXIiLCJhdWQiOiJhcGkiLCJzdWIiOiJhbGljZSIsImVtYWlsIjoiYWxpY2VAc2hvcC50ZXN0In0.OBVQMPyHgrURMmr53CUpEteqhTDCUr3KyBWzdjzKr5U";
const RESOURCES: [&str; 2] = ["listeners", "clusters"];

pub struct Fleet {
    pub envoy: Envoy,
    pub bootstrap: Value,
    /// The ports of all files but the first, which has the Envoy's own.
    ports: Vec<Port>,
}

pub struct Payment<'a> {
    pub path: &'a str,
    pub key: &'a str,
    /// The certificate of a listener with TLS.
    pub tls: Option<&'a Tls>,
}

impl Fleet {
    /// The first file keeps its names. All share its link to Redis.
    pub async fn start(files: &[&Value]) -> Self {
        let mut bootstrap = files[0].clone();
        let mut ports = Vec::new();

        for (index, file) in files.iter().enumerate().skip(1) {
            let port = Port::new();
            let mut file = with_numbered_names(file, index);
            file["static_resources"]["listeners"][0]["address"]["socket_address"]["port_value"] =
                json!(port.number());
            ports.push(port);

            for kind in RESOURCES {
                let all = bootstrap["static_resources"][kind].as_array_mut().unwrap();
                all.extend(own_resources(&file, kind).cloned());
            }
        }

        Self {
            envoy: Envoy::shipped(bootstrap.clone())
                .native(false)
                .start()
                .await,
            bootstrap,
            ports,
        }
    }

    /// Sends a payment to the file with this index, until it gets a final answer. Returns the
    /// status.
    pub async fn pay(&self, index: usize, payment: &Payment<'_>) -> u16 {
        let address = match index.checked_sub(1) {
            Some(index) => self.ports[index].addr(),
            None => self.envoy.addr(),
        };

        poll_until(PATIENCE, payment.key, async || {
            Some(payment.send(address)).filter(|status| ![409, 503].contains(status))
        })
        .await
    }
}

impl Payment<'_> {
    /// The clients of the test kit have no TLS, so this uses curl.
    fn send(&self, address: SocketAddr) -> u16 {
        let mut curl = Command::new("curl");
        curl.args([
            "-sS",
            "--noproxy",
            "*",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
        ])
        .args(["--connect-to", &format!("::{address}")])
        .args(["--oauth2-bearer", TOKEN])
        .args(["-H", &format!("idempotency-key: {}", self.key)])
        .args(["-H", &format!("x-payment: {}", self.key)])
        .args(["-d", "amount=1200"]);

        match self.tls {
            Some(tls) => curl
                .args(["--cacert", &tls.certificate()])
                .arg(format!("https://shop.test{}", self.path)),
            None => curl.arg(format!("http://shop.test{}", self.path)),
        };
        process::run(&mut curl).trim().parse().unwrap()
    }
}

/// The listeners or the clusters of a file, without those of the link to Redis.
fn own_resources<'v>(file: &'v Value, kind: &str) -> impl Iterator<Item = &'v Value> {
    let all = file["static_resources"][kind].as_array().unwrap();

    all.iter()
        .filter(|resource| !resource["name"].as_str().unwrap().contains("redis"))
}

/// Appends a number to each text that is the name of one of the file's own resources, also inside
/// the filter's configuration.
fn with_numbered_names(file: &Value, number: usize) -> Value {
    let mut text = file.to_string();

    for resource in RESOURCES.iter().flat_map(|kind| own_resources(file, kind)) {
        let name = resource["name"].as_str().unwrap();

        // Inside the filter's configuration, which is a text, the quotes are escaped.
        for quote in ["\"", "\\\""] {
            text = text.replace(
                &format!("{quote}{name}{quote}"),
                &format!("{quote}{name}-{number}{quote}"),
            );
        }
    }

    serde_json::from_str(&text).unwrap()
}
