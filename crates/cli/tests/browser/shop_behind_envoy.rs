//! A shop's service behind an Envoy with Redis, and consoles for it.
//!
//! The rules `payments`, `orders` and `refunds` cover the paths of those names.

use std::net::SocketAddr;

use serde_json::json;
use tempfile::NamedTempFile;
use testkit::console::Console;
use testkit::*;

pub const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Under each rule, the service responds to `/declined` with 500, hangs up on `/reset`, and never
/// responds to `/slow`.
pub struct ShopBehindEnvoy {
    pub envoy: Envoy,
    pub redis: Redis,
    pub service: FakeService,
    config: NamedTempFile,
}

/// A request whose outcome is unknown.
pub struct Failure {
    pub request: Request,
    /// The body of the 424 that its retry got.
    pub refusal: String,
    pub record_id: String,
}

impl ShopBehindEnvoy {
    pub async fn start() -> Self {
        let (redis, service) = (Redis::start().await, FakeService::start().await);

        let names = ["payments", "orders", "refunds"];
        let mut routes = Vec::new();
        for name in names {
            service.respond(&format!("/{name}"), Reply::echo(201));
            service.respond(&format!("/{name}/declined"), Reply::status(500));
            service.respond(&format!("/{name}/reset"), Reply::hang_up());
            let slow = format!("/{name}/slow");
            service.hold(&slow);
            routes
                .push(json!({"match": {"prefix": slow}, "route": {"cluster": "origin", "timeout": "0.2s"}}));
        }
        routes.push(
            json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "0s"}}),
        );

        let order = json!({"name": "order", "from": {"header": "x-order"}});
        let labels = json!({"labels": ["method", "path", "key", "caller", "error", order]});
        let plugin = on_redis(
            json!({"rules": names.map(|name| rule_for(name, labels.clone()))}),
            Pace::PATIENT,
        );
        let config = NamedTempFile::with_suffix(".json").unwrap();
        std::fs::write(&config, plugin.to_string()).unwrap();

        let builder = Envoy::builder()
            .workers(1)
            .plugin(plugin)
            .routes(routes)
            .service_addr(service.addr());
        let envoy = linked(builder, redis.addr(), Pace::PATIENT).start().await;

        Self {
            envoy,
            redis,
            service,
            config,
        }
    }

    pub fn console(&self, arguments: &[&str]) -> Console {
        self.console_on(self.redis.addr(), arguments)
    }

    pub fn console_on(&self, redis: SocketAddr, arguments: &[&str]) -> Console {
        let mut command = testkit::cli::command(&[]);
        command.env_clear().args([
            "console",
            "--redis",
            &format!("redis://{redis}"),
            "--config",
        ]);
        command.arg(self.config.path()).args(arguments);
        Console::start(command)
    }

    pub async fn send(&self, request: &Request) -> Response {
        ask(&self.envoy, Protocol::Http1, request).await
    }

    /// Sends a request that fails, and its retry.
    pub async fn fail(&self, request: Request) -> Failure {
        assert!(self.send(&request).await.status >= 500);
        let (retry, _) = ask_until_decided(&self.envoy, Protocol::Http1, &request).await;
        assert_eq!(retry.kind(), refusal(424, "failed"));
        Failure {
            request,
            refusal: retry.text(),
            record_id: self.record_id_in(&retry).await,
        }
    }

    /// The ID of a request's record, read from the refusal of another request with the same key.
    pub async fn record_id_of(&self, request: &Request) -> String {
        self.record_id_in(&self.send(&request.clone().body("another body")).await)
            .await
    }

    /// Returns the full ID of the record that a refusal names. Its `instance` has only the first
    /// digits, so this asks Redis.
    async fn record_id_in(&self, refusal: &Response) -> String {
        let body = refusal.json();
        let first = body["instance"]
            .as_str()
            .expect("an instance")
            .rsplit('/')
            .next()
            .unwrap();
        self.redis
            .ask(&["KEYS", &format!("{}*", redis_key(first))])
            .await
            .replace(record::PREFIX, "")
    }

    pub fn executions(&self, request: &Request) -> usize {
        self.service
            .executions_of(request.value("idempotency-key").unwrap())
    }
}

/// A request with a new key.
pub fn charge(path: &str) -> Request {
    new_payment(path)
        .1
        .header("traceparent", format!("00-{TRACE_ID}-00f067aa0ba902b7-01"))
}

/// An address of the console, without the token.
pub fn page(console: &Console, path: &str) -> String {
    format!("http://{}{path}", console.addr())
}

pub fn record_page(console: &Console, record_id: &str) -> String {
    page(console, &format!("/records/{record_id}"))
}

pub fn redis_key(record_id: &str) -> String {
    format!("{}{record_id}", record::PREFIX)
}
