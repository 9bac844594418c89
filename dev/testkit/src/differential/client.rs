//! Sends a case's request: as it is, with forged headers, and again as a retry.

use std::net::SocketAddr;

use super::case::{ClientProtocol, Probe};
use super::forgery::forged_headers;
use super::scenario::Scenario;
use super::shared_fixture::SharedFixture;
use super::transport::{Connection, connector};
use crate::client::{CLIENT_TIMEOUT, h1};
use crate::{H1, Protocol, Request, Response, Server, send_once, unique_key};

/// Tells a request from its retry in the logs and the spans.
const ID_HEADER: &str = "x-probe";
/// Envoy refuses a `Connection` header with ten names.
const MAX_CONNECTION_NAMES: usize = 8;

/// A request that has been answered.
pub struct Exchange {
    /// Its idempotency key, and the value of [`ID_HEADER`].
    pub key: String,
    /// What the client has forged, for a message.
    pub forgery: String,
    pub response: Response,
}

pub struct Client<'s> {
    scenario: &'s Scenario,
    probe: &'s Probe,
    relay: Server,
}

impl<'s> Client<'s> {
    pub fn new(fixture: &SharedFixture, scenario: &'s Scenario, probe: &'s Probe) -> Self {
        let connection = Connection {
            source: probe.source.parse().unwrap(),
            listener: fixture.address_of(scenario),
            has_proxy_protocol: scenario.has_proxy_protocol(),
            tls: scenario.has_tls().then(|| connector(&fixture.tls)),
        };

        Self {
            scenario,
            probe,
            relay: connection.relay(),
        }
    }

    pub async fn send(&self) -> Exchange {
        self.send_with(&[], "nothing").await
    }

    /// Sends the request with all our headers. Over HTTP/1.1, further ones also name them in
    /// `Connection`, which asks a proxy to remove them.
    pub async fn send_forgeries(&self) -> Vec<Exchange> {
        let forged = forged_headers(self.scenario);
        let mut exchanges = vec![self.send_with(&forged, "our headers").await];

        let has_connection = self.probe.headers.contains_key("connection");
        if self.probe.protocol != ClientProtocol::Http11 || has_connection {
            return exchanges;
        }

        for named in forged.chunks(MAX_CONNECTION_NAMES) {
            let names: Vec<&str> = named.iter().map(|(name, _)| name.as_str()).collect();
            let mut headers = forged.clone();
            headers.push(("connection".to_owned(), names.join(",")));
            exchanges.push(self.send_with(&headers, "our headers and Connection").await);
        }

        exchanges
    }

    pub async fn retry(&self, first: &Exchange) {
        self.transmit(&self.request(&first.key, "retry")).await;
    }

    async fn send_with(&self, headers: &[(String, String)], forgery: &str) -> Exchange {
        let key = unique_key();
        let mut request = self.request(&key, &key);
        for (name, value) in headers {
            request = request.header(name, value);
        }

        Exchange {
            response: self.transmit(&request).await,
            key,
            forgery: forgery.to_owned(),
        }
    }

    fn request(&self, key: &str, id: &str) -> Request {
        let mut request = Request::new(&self.probe.method, &self.probe.path)
            .authority(&self.probe.host)
            .key(key)
            .header(ID_HEADER, id)
            .body(&self.probe.body);

        let required = self.scenario.cases.iter().flat_map(|case| &case.headers);
        for (name, value) in required.chain(&self.probe.headers) {
            request = request.without(name).header(name, value);
        }

        for (name, value) in &self.probe.trailers {
            request = request.chunked(&[1]).trailer(name, value);
        }
        request
    }

    async fn transmit(&self, request: &Request) -> Response {
        let address = self.relay.addr;
        let response = match self.probe.protocol {
            ClientProtocol::Http2 => send_once(address, Protocol::Http2, request).await,
            protocol @ (ClientProtocol::Http10 | ClientProtocol::Http11) => {
                tokio::time::timeout(CLIENT_TIMEOUT, send_http1(address, protocol, request))
                    .await
                    .unwrap_or(Err(crate::ClientError::TimedOut))
            }
        };

        response.unwrap_or_else(|error| panic!("{}: {error:?}", self.scenario.title()))
    }
}

async fn send_http1(
    address: SocketAddr,
    protocol: ClientProtocol,
    request: &Request,
) -> crate::client::Result<Response> {
    let mut text = String::from_utf8(h1::encode(request)).unwrap();
    if protocol == ClientProtocol::Http10 {
        let start = format!("HTTP/1.1\r\nhost: {}", request.authority);
        text = text.replacen(&start, "HTTP/1.0", 1);
    }

    let mut connection = H1::connect(address).await?;
    connection.write_raw(text.as_bytes()).await?;

    let head = connection.read_head().await?;
    if head.status == 101 {
        return Ok(head);
    }
    connection.read_response().await
}
