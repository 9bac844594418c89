//! HTTP gateways in front of a Redis: Debian's Webdis, and a server that speaks the REST dialect of
//! Upstash.

use std::net::SocketAddr;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use idempotency::store::redis::resp::{Value as Resp, decode, encode_command};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::Server;
use crate::envoy::Builder;
use crate::envoy::config::cluster;
use crate::port::Port;
use crate::process::{Process, blocking};
use crate::redis::exchange;
use crate::wait::PATIENCE;

/// The cluster `redis-gateway` at this address.
pub fn with_gateway(builder: Builder, gateway: SocketAddr) -> Builder {
    builder.extra_cluster(cluster("redis-gateway", gateway, false))
}

/// A `webdis`, killed when dropped.
pub struct Webdis {
    process: Process,
    port: Port,
    _directory: TempDir,
}

impl Webdis {
    pub async fn start(redis: SocketAddr) -> Webdis {
        let (port, directory) = (Port::new(), tempfile::tempdir().unwrap());
        let settings = json!({
            "redis_host": redis.ip().to_string(), "redis_port": redis.port(), "http_host": "127.0.0.1",
            "http_port": port.number(), "threads": 2, "daemonize": false, "database": 0, "verbosity": 0,
        });
        std::fs::write(directory.path().join("webdis.json"), settings.to_string()).unwrap();
        let mut command = Command::new("webdis");
        command.arg("webdis.json").current_dir(&directory);
        let process = Process::serving(command, directory.path().join("log"), port.addr()).await;
        Webdis {
            process: process.unwrap_or_else(|why| panic!("{why}")),
            port,
            _directory: directory,
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    pub fn pid(&self) -> u32 {
        self.process.pid()
    }
}

pub const TOKEN: &str = "AXXXASQgN2Y5Zg==";

/// A server that speaks the REST dialect as <https://upstash.com/docs/redis/features/restapi> says
/// it: a bearer token; `POST /pipeline` with an array of commands; a command in the path with its
/// last word as the body; answers in JSON, with `Upstash-Encoding: base64`, or with
/// `Upstash-Response-Format: resp2`, but not both. Anything else is refused.
pub struct Upstash(Server);

impl Upstash {
    pub async fn start(redis: SocketAddr) -> Upstash {
        Upstash(Server::start(Port::new().listen(), move |stream| {
            let service = hyper::service::service_fn(move |request| serve(request, redis));
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
        }))
    }

    pub fn addr(&self) -> SocketAddr {
        self.0.addr
    }
}

type Answer = hyper::Response<Full<Bytes>>;

fn answer(status: u16, body: impl Into<Bytes>) -> Answer {
    hyper::Response::builder()
        .status(status)
        .body(Full::new(body.into()))
        .unwrap()
}

fn refusal(status: u16, error: &str) -> Answer {
    answer(status, json!({"error": error}).to_string())
}

async fn serve(
    request: hyper::Request<Incoming>,
    redis: SocketAddr,
) -> Result<Answer, std::io::Error> {
    let (head, body) = request.into_parts();
    let Ok(body) = body.collect().await else {
        return Ok(refusal(400, "ERR broken body"));
    };
    let body = body.to_bytes();

    let header = |name: &str| {
        head.headers
            .get(name)
            .map(|value| value.to_str().unwrap_or("?"))
    };
    if header("authorization") != Some(&format!("Bearer {TOKEN}")) {
        return Ok(refusal(401, "WRONGPASS invalid or missing auth token"));
    }
    let is_base64 = header("upstash-encoding") == Some("base64");
    let is_resp2 = match header("upstash-response-format") {
        None | Some("json") => false,
        Some("resp2") if !is_base64 => true,
        Some(_) => return Ok(refusal(400, "ERR unsupported response format")),
    };

    let is_pipeline = head.uri.path() == "/pipeline";
    let commands: Vec<Vec<Vec<u8>>> = if is_pipeline {
        let Ok(commands) = serde_json::from_slice::<Vec<Vec<String>>>(&body) else {
            return Ok(refusal(400, "ERR failed to parse pipeline request"));
        };
        commands
            .into_iter()
            .map(|words| words.into_iter().map(String::into_bytes).collect())
            .collect()
    } else {
        let words = head.uri.path()[1..].split('/');
        let mut words: Vec<Vec<u8>> = words
            .map(|word| percent_decode_str(word).collect())
            .collect();
        if !body.is_empty() {
            words.push(body.to_vec());
        }
        vec![words]
    };

    let Ok(replies) = ask_redis(redis, &commands).await else {
        return Ok(refusal(503, "ERR no database"));
    };
    let mut rest = replies.as_slice();
    let mut results = Vec::new();
    for _ in &commands {
        let (value, after) = decode(rest).expect("Redis's replies");
        results.push(value);
        rest = after;
    }

    let failed = !is_pipeline && matches!(results[0], Resp::Error(_));
    let status = if failed { 400 } else { 200 };
    if is_resp2 {
        return Ok(answer(status, replies.clone()));
    }

    let results: Vec<Value> = results
        .iter()
        .map(|result| result_of(result, is_base64))
        .collect();
    let body = if is_pipeline {
        json!(results)
    } else {
        results[0].clone()
    };
    Ok(answer(status, body.to_string()))
}

async fn ask_redis(redis: SocketAddr, commands: &[Vec<Vec<u8>>]) -> std::io::Result<Vec<u8>> {
    let mut out = Vec::new();
    commands
        .iter()
        .for_each(|argv| encode_command(&mut out, argv));
    encode_command(&mut out, &["QUIT"]);
    let replies = blocking(move || exchange(redis, &out, PATIENCE)).await?;
    match replies.strip_suffix(b"+OK\r\n") {
        Some(replies) => Ok(replies.to_vec()),
        None => Err(std::io::ErrorKind::UnexpectedEof.into()),
    }
}

fn result_of(result: &Resp<'_>, is_base64: bool) -> Value {
    if let Resp::Error(error) = result {
        return json!({"error": String::from_utf8_lossy(error)});
    }
    json!({"result": json_of(result, is_base64)})
}

fn json_of(value: &Resp<'_>, is_base64: bool) -> Value {
    match value {
        // Upstash documents that the status OK is not encoded.
        Resp::Simple(text) if *text == b"OK" || !is_base64 => json!(String::from_utf8_lossy(text)),
        Resp::Simple(text) | Resp::Bulk(text) if is_base64 => json!(BASE64_STANDARD.encode(text)),
        Resp::Simple(text) | Resp::Bulk(text) => json!(String::from_utf8_lossy(text)),
        Resp::Integer(number) => json!(number),
        Resp::Null => Value::Null,
        Resp::Array(values) => values
            .iter()
            .map(|value| json_of(value, is_base64))
            .collect(),
        Resp::Error(text) => json!(String::from_utf8_lossy(text)),
    }
}
