//! A grpcio service behind one Envoy with two listeners: the embedded store, and sealed records in
//! Redis behind a body reader.

use std::net::SocketAddr;
use std::process::Command;

use serde_json::json;
use testkit::envoy::config::repository;
use testkit::*;

use super::driver::{Call, FOLDER};

/// The name of the second listener, whose records are encrypted.
const SEALED: &str = "sealed";

pub struct GrpcTestbed {
    pub envoy: Envoy,
    port: Port,
    _service: Process,
    _redis: Redis,
    _logs: tempfile::TempDir,
}

impl GrpcTestbed {
    pub async fn start() -> GrpcTestbed {
        // Before the drivers, which start at once and would each install it.
        provided::installed("grpc-js").await;
        let (port, logs, redis) = (
            Port::new(),
            tempfile::tempdir().unwrap(),
            Redis::start().await,
        );

        let mut python = Command::new("python3");
        python
            .arg(repository().join(FOLDER).join("service.py"))
            .arg(port.addr().to_string());
        python.env("PYTHONPATH", provided::installed("grpcio-status").await);
        let service = Process::serving(python, logs.path().join("service.log"), port.addr());
        let (service, envoy) = tokio::join!(service, envoy(port.addr(), &redis));

        GrpcTestbed {
            envoy,
            port,
            _service: service.unwrap(),
            _redis: redis,
            _logs: logs,
        }
    }

    /// Returns each listener's address, with the name of its store.
    pub fn listeners(&self) -> [(&'static str, SocketAddr); 2] {
        [
            ("embedded", self.envoy.addr()),
            (SEALED, self.envoy.addr_of(SEALED)),
        ]
    }

    pub async fn executions(&self, call: &Call) -> usize {
        self.ask_service("Count", call).await.parse().unwrap()
    }

    /// Lets the service answer a call that it holds.
    pub async fn release(&self, call: &Call) {
        self.ask_service("Release", call).await;
    }

    /// How many attempts of the call were told that it is in flight.
    pub fn conflicts(&self, call: &Call) -> usize {
        let lines = [
            self.envoy.access_log_lines(),
            self.envoy.access_log_lines_of(SEALED),
        ]
        .concat();
        lines
            .iter()
            .filter(|line| **line == format!("{} in-flight", call.case()))
            .count()
    }

    /// Calls the service's control interface directly, without Envoy, about the case of `call`.
    async fn ask_service(&self, method: &str, call: &Call) -> String {
        let request = Request::grpc(&format!("/test.Control/{method}"), call.case());
        let answer = send_once(self.port.addr(), Protocol::Http2, &request)
            .await
            .unwrap();
        String::from_utf8(answer.messages()[0].to_vec()).unwrap()
    }
}

/// Starts the Envoy. Both listeners have the same rules, each for the paths that begin with its
/// name.
async fn envoy(service: SocketAddr, redis: &Redis) -> Envoy {
    const LOG: &str = "%REQ(x-case)% %RESP(x-idempotency-refusal)%";
    let inline = json!({"grpc": "protect"});
    let detached = json!({"grpc": "protect", "execution": "detached", "execute_timeout": "70s"});
    let field = json!({"grpc": "protect", "key": {"from": [{"protobuf": 2}]}, "fingerprint": {"body": {"as": "value"}}});
    // On a busy machine, a unary call may end long after its message. Only the streams that stay
    // open keep the default.
    let mut rules = vec![
        rule_for("open-inline", inline.clone()),
        rule_for("open-detached", detached.clone()),
    ];
    for (name, mut settings) in [("inline", inline), ("detached", detached), ("field", field)] {
        settings["grpc_end_timeout"] = json!("30s");
        rules.push(rule_for(name, settings));
    }
    let plugin = json!({"store": {"shared_data": {}}, "execute_cluster": "idempotency-execute", "rules": rules});

    // The second listener keeps its records in Redis, sealed with keys from the environment.
    let mut sealed = on_redis(plugin.clone(), Pace::PATIENT);
    sealed["protect"] =
        json!({"keys": [{"id": "a", "env": "KEY"}], "seal_with": "a", "hash_key_env": "HASH_KEY"});
    let secrets =
        [("KEY", "1"), ("HASH_KEY", "2")].map(|(name, digit)| (name.to_owned(), digit.repeat(64)));

    let routes =
        vec![json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "60s"}})];
    let filter = FilterSpec {
        vm_env: secrets.clone().into(),
        body_way: BodyWay::Reader,
        ..FilterSpec::new(SEALED, sealed)
    };
    let listener = ListenerSpec {
        grpc_lua: true,
        routes: routes.clone(),
        access_log_format: LOG.to_owned(),
        ..ListenerSpec::new(SEALED, Some(filter))
    };

    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .grpc()
        .service_addr(service)
        .access_log_format(LOG);
    // The native module reads the environment of Envoy.
    let builder = secrets
        .iter()
        .fold(builder, |builder, (name, value)| builder.env(name, value));
    let builder = with_execution(builder.routes(routes.clone()).listener(listener), &routes);
    linked(builder, redis.addr(), Pace::PATIENT).start().await
}
