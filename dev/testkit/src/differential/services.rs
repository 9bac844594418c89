//! The servers behind Envoy: the service's hosts, and those that filters and tracers call.

use std::net::SocketAddr;

use serde_json::json;

use super::transport::terminate_tls;
use crate::fake_service::Recorder;
use crate::grpc::field;
use crate::{Behaviour, End, FakeService, Port, RawReply, RawService, Reply, Seen, Server, Tls};

/// Long enough for the compressor.
const RECEIPT: &str = "paid, with many thanks for your custom, and see you again";

pub struct Services {
    a: FakeService,
    b: FakeService,
    /// Sees the case of header names, and accepts WebSockets.
    raw: RawService,
    /// Leads to `a`.
    tls: Server,
    dead: Port,
    pub mirror: FakeService,
    pub collector: FakeService,
    helper: FakeService,
}

impl Services {
    pub async fn start(tls: &Tls) -> Self {
        let a = start_host("a").await;

        Self {
            tls: terminate_tls(tls, a.addr()),
            a,
            b: start_host("b").await,
            raw: RawService::start_with(|request, _| raw_reply(request)).await,
            dead: Port::new(),
            mirror: FakeService::start().await,
            collector: FakeService::start().await,
            helper: start_helper().await,
        }
    }

    pub fn addresses(&self) -> [(&'static str, SocketAddr); 8] {
        [
            ("a", self.a.addr()),
            ("b", self.b.addr()),
            ("raw", self.raw.addr()),
            ("tls", self.tls.addr),
            ("dead", self.dead.addr()),
            ("mirror", self.mirror.addr()),
            ("collector", self.collector.addr()),
            ("helper", self.helper.addr()),
        ]
    }

    /// Names the host that has run the request with this key.
    pub fn host_of(&self, key: &str) -> Option<&'static str> {
        let mut hosts = self.hosts().into_iter();
        let (name, _) = hosts.find(|(_, recorder)| recorder.executions_of(key) > 0)?;
        Some(name)
    }

    pub fn hosts(&self) -> [(&'static str, &Recorder); 3] {
        [("a", &self.a), ("b", &self.b), ("raw", &self.raw)]
    }
}

async fn start_host(name: &'static str) -> FakeService {
    let service = FakeService::start().await;
    service.on(
        "/",
        Behaviour::func(move |request, _| std::future::ready(reply(name, &request))),
    );
    service
}

/// A request can ask for a status, or for a failure, by `x-reply`.
fn reply(host: &str, request: &Seen) -> Reply {
    let reply = match request.header("x-reply") {
        Some("hang-up") => Reply::hang_up(),
        Some("trailers") => Reply::ok(RECEIPT).trailer("x-sum", "7"),
        _ if request.header("content-type") == Some("application/grpc") => Reply::grpc_ok([8, 7]),
        status => Reply::status(status.map_or(201, |status| status.parse().unwrap()))
            .header("content-type", "text/plain")
            .chunk(RECEIPT),
    };

    reply
        .header("server", "shop")
        .header("x-host", host)
        .header("x-private", "note")
}

fn raw_reply(request: &Seen) -> RawReply {
    const ACCEPTED: &str =
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";

    if request.header("upgrade").is_some() {
        RawReply::new(ACCEPTED, End::KeepOpen)
    } else {
        RawReply::whole(201, &[("X-ReceiptID", b"7")], RECEIPT.as_bytes())
    }
}

/// Answers `ext_authz`, `ext_proc`, `ratelimit` and Lua. Each answer adds a header to the request.
async fn start_helper() -> FakeService {
    let helper = FakeService::start().await;

    helper.respond("/allow", Reply::ok("yes").header("x-user", "alice"));
    helper.respond("/allow/payments/denied", Reply::status(403));

    // The value is `yes`.
    let header = json!({"header": {"key": "x-processed", "rawValue": "eWVz"}});
    let mutation = json!({"headerMutation": {"setHeaders": [header]}});
    let processed = json!({"requestHeaders": {"response": mutation}});
    helper.respond("/process", Reply::ok(processed.to_string()));

    // A `RateLimitResponse` with `overall_code: OK` and `request_headers_to_add`.
    let header = [field(1, "x-quota"), field(2, "left")].concat();
    let within_limit = [vec![8, 1], field(4, header)].concat();
    helper.respond("/envoy.service.ratelimit", Reply::grpc_ok(within_limit));

    helper
}
