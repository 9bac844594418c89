//! The servers that outlive each edit: Redis, the service, and mocks of the other servers that
//! Envoy calls.

use serde_json::Value;
use testkit::envoy::config::cluster;
use testkit::grpc::field;
use testkit::{FakeService, Redis, Reply, Tls};

use super::edit::Authentication;

/// A `RateLimitResponse` whose `overall_code` is OK.
const WITHIN_LIMIT: [u8; 2] = [0x08, 0x01];

/// The values of the last argument of `cluster`.
const HTTP1: bool = false;
const HTTP2: bool = true;

pub struct Servers {
    pub redis: Redis,
    pub service: FakeService,
    pub tls: Tls,
    /// It takes every caller for `alice`, but for `account-1` below `/next`.
    authorizer: FakeService,
    /// It takes every caller for `account-1`.
    next_authorizer: FakeService,
    /// A rate limit service that allows all requests.
    limits: FakeService,
}

impl Servers {
    pub async fn start() -> Self {
        let authorizer = start_authorizer("alice").await;
        authorizer.respond("/next", approval("account-1"));

        let limits = FakeService::start().await;
        limits.respond("/", Reply::grpc_ok(WITHIN_LIMIT));

        Self {
            redis: Redis::start().await,
            service: FakeService::start().await,
            tls: Tls::new("DNS:shop.test"),
            authorizer,
            next_authorizer: start_authorizer("account-1").await,
            limits,
        }
    }

    /// The clusters that the listeners of a bootstrap name.
    pub fn clusters_of(
        &self,
        bootstrap: &Value,
        authentication: Authentication,
        has_next_authorizer: bool,
    ) -> Value {
        let authorizer = if has_next_authorizer {
            &self.next_authorizer
        } else {
            &self.authorizer
        };
        let speaks_grpc = authentication == Authentication::Grpc;

        let all = [
            cluster("shop", self.service.addr(), HTTP1),
            cluster("second", self.service.addr(), HTTP1),
            cluster("authorizer", authorizer.addr(), speaks_grpc),
            cluster("limits", self.limits.addr(), HTTP2),
        ];

        let text = bootstrap.to_string();
        all.into_iter()
            .filter(|cluster| text.contains(&cluster["name"].to_string()))
            .collect()
    }
}

/// Starts a server of `ext_authz` that takes every caller for this account, over HTTP and gRPC.
async fn start_authorizer(account: &str) -> FakeService {
    // A `CheckResponse` with the status OK, whose `ok_response` sets the header.
    let header = [field(1, "x-account-id"), field(2, account)].concat();
    let ok_response = field(2, field(1, header));
    let check_response = [field(1, ""), field(3, ok_response)].concat();

    let authorizer = FakeService::start().await;
    authorizer.respond("/", approval(account));
    authorizer.respond("/envoy.service.auth", Reply::grpc_ok(check_response));
    authorizer
}

fn approval(account: &str) -> Reply {
    Reply::status(200)
        .header("x-account-id", account)
        .header("x-email", "alice@shop.test")
}
