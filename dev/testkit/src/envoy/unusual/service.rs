//! The service behind the table: it holds one caller's payment, and gives all others the response
//! of the current case.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::net::TcpStream;

use crate::fake_service::Recorder;
use crate::raw_service::read_request;
use crate::{
    Barrier, Behaviour, End, FakeService, H1, Port, Protocol, RawReply, Reply, Seen, Server,
};

/// The caller whose payments wait at the barrier.
pub(super) const HELD_ACCOUNT: &str = "bob";
/// The body of the ordinary response.
pub(super) const PAID: &str = "paid";

/// An unusual response.
#[derive(Clone)]
pub(super) enum Answer {
    Http1(RawReply),
    Http2(Reply),
}

pub struct Service {
    server: ServerOf,
    script: Script,
}

enum ServerOf {
    Http1(Server, Recorder),
    Http2(FakeService),
}

#[derive(Clone)]
struct Script {
    barrier: Arc<Mutex<Barrier>>,
    answer: Arc<Mutex<Option<Answer>>>,
}

impl Service {
    pub async fn start(protocol: Protocol) -> Service {
        let script = Script {
            barrier: Arc::new(Mutex::new(Barrier::new())),
            answer: Arc::default(),
        };
        let server = match protocol {
            Protocol::Http1 => start_http1(script.clone()),
            Protocol::Http2 => start_http2(script.clone()).await,
        };

        Service { server, script }
    }

    pub fn addr(&self) -> SocketAddr {
        match &self.server {
            ServerOf::Http1(server, _) => server.addr,
            ServerOf::Http2(service) => service.addr(),
        }
    }

    pub(super) fn protocol(&self) -> Protocol {
        match self.server {
            ServerOf::Http1(..) => Protocol::Http1,
            ServerOf::Http2(_) => Protocol::Http2,
        }
    }

    /// Returns the barrier at which the next payment of [`HELD_ACCOUNT`] waits.
    pub(super) fn hold(&self) -> Barrier {
        let barrier = Barrier::new();
        *self.script.barrier.lock().unwrap() = barrier.clone();
        barrier
    }

    /// `None` stands for the ordinary response.
    pub(super) fn answer_with(&self, answer: Option<Answer>) {
        *self.script.answer.lock().unwrap() = answer;
    }

    pub(super) fn runs_of(&self, key: &str) -> Vec<Seen> {
        let recorder: &Recorder = match &self.server {
            ServerOf::Http1(_, recorder) => recorder,
            ServerOf::Http2(service) => service,
        };

        recorder.runs_of(key)
    }
}

impl Script {
    async fn answer(&self, request: &Seen) -> Option<Answer> {
        if request.header("x-account-id") != Some(HELD_ACCOUNT) {
            return self.answer.lock().unwrap().clone();
        }

        let barrier = self.barrier.lock().unwrap().clone();
        barrier.pass().await;
        None
    }
}

fn start_http1(script: Script) -> ServerOf {
    let recorder = Recorder::default();
    let shared = recorder.clone();
    let server = Server::start(Port::new().listen(), move |stream| {
        serve_http1(stream, script.clone(), shared.clone())
    });

    ServerOf::Http1(server, recorder)
}

async fn serve_http1(stream: TcpStream, script: Script, recorder: Recorder) {
    let mut connection = H1::over(stream);

    while let Some(mut request) = read_request(&mut connection).await {
        recorder.record(&mut request);
        let reply = match script.answer(&request).await {
            Some(Answer::Http1(reply)) => reply,
            Some(Answer::Http2(_)) | None => {
                RawReply::whole(201, &[("content-type", b"text/x-receipt")], PAID.as_bytes())
            }
        };

        if connection.write_raw(&reply.bytes).await.is_err() || reply.end != End::KeepOpen {
            return;
        }
    }
}

async fn start_http2(script: Script) -> ServerOf {
    let service = FakeService::start().await;
    service.on(
        "/",
        Behaviour::func(move |request, _| reply_over_http2(script.clone(), request)),
    );

    ServerOf::Http2(service)
}

async fn reply_over_http2(script: Script, request: Seen) -> Reply {
    match script.answer(&request).await {
        Some(Answer::Http2(reply)) => reply,
        Some(Answer::Http1(_)) | None => Reply::status(201)
            .header("content-type", "text/x-receipt")
            .chunk(PAID),
    }
}
