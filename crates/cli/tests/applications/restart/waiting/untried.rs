//! Behind `protect`, a payment that waited without a try gets the same 503 as one that was tried.
//!
//! Each outage has a cluster for HTTP and one for gRPC, so that the first request to each is tried.

use serde_json::{Value, json};
use testkit::envoy::config::cluster;
use testkit::grpc::new_call;
use testkit::shipped::manager;
use testkit::{H2, Port, Response, all_at_once, new_payment};

use crate::restart::front::{Front, Pause, pausable_file};

const OUTAGES: [(&str, Option<Pause>); 3] = [
    ("closed", None),
    ("paused", Some(Pause::PaymentsOnly)),
    ("maintenance", Some(Pause::MaintenanceMode)),
];
/// More than the tries that fit into one wait.
const QUEUED_REQUESTS: usize = 6;
const DETAILS_HEADER: &str = "x-details";

#[tokio::test(flavor = "multi_thread")]
async fn with_a_users_format_for_envoys_errors() {
    assert_untried_like_tried(Some(json!({
        "mappers": [{
            "filter": {"status_code_filter": {"comparison": {
                "op": "EQ",
                "value": {"default_value": 503, "runtime_key": "unused"},
            }}},
            "headers_to_add": [{"header": {"key": "x-mapped", "value": "yes"}}],
        }],
        "body_format": {"json_format": {"code": "%RESPONSE_CODE%", "error": "%LOCAL_REPLY_BODY%"}},
    })))
    .await;
}

mod longest {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn with_envoys_own_format() {
        assert_untried_like_tried(None).await;
    }
}

struct DeadCluster {
    name: String,
    is_grpc: bool,
    pause: Option<Pause>,
}

async fn assert_untried_like_tried(local_reply_config: Option<Value>) {
    let mut clusters = Vec::new();
    for (outage, pause) in OUTAGES {
        for (protocol, is_grpc) in [("http", false), ("grpc", true)] {
            let name = format!("{outage}-{protocol}");
            clusters.push(DeadCluster {
                name,
                is_grpc,
                pause,
            });
        }
    }

    let closed = Port::new();
    let mut source = file_with(&clusters, &closed);
    if let Some(config) = local_reply_config {
        manager(&mut source, 0)["local_reply_config"] = config;
    }
    let rule_patch = json!({"grpc": "protect", "wait_for_service": "3s"});
    let front = Front::own_envoy_with(&source, &rule_patch).await;

    all_at_once(clusters.iter().map(|dead| dead.compare_answers(&front))).await;
}

fn file_with(clusters: &[DeadCluster], closed: &Port) -> Value {
    let mut source = pausable_file(closed.addr());
    source["static_resources"]["clusters"] = clusters
        .iter()
        .map(|dead| cluster(&dead.name, closed.addr(), true))
        .collect();

    let table = &mut manager(&mut source, 0)["route_config"];
    table["virtual_hosts"][0]["routes"] = clusters
        .iter()
        .map(|dead| json!({"match": {"path": dead.path()}, "route": {"cluster": dead.name}}))
        .collect();
    table["response_headers_to_add"] =
        json!([{"header": {"key": DETAILS_HEADER, "value": "%RESPONSE_CODE_DETAILS%"}}]);

    source
}

impl DeadCluster {
    fn path(&self) -> String {
        format!("/payments/{}", self.name)
    }

    async fn ask(&self, client: &H2) -> Response {
        let (_, request) = if self.is_grpc {
            new_call(&self.path())
        } else {
            new_payment(&self.path())
        };

        client.send(&request).await.unwrap()
    }

    async fn compare_answers(&self, front: &Front) {
        let name = &self.name;
        if let Some(pause) = self.pause {
            front.set_pause(pause, name, true).await;
        }

        // A connection stays with one of Envoy's workers, which then knows of the outage.
        let client = H2::connect(front.addr()).await.unwrap();
        let tried = self.ask(&client).await;
        let queued = all_at_once((0..QUEUED_REQUESTS).map(|_| self.ask(&client))).await;

        assert!(
            tried.status == 503 || tried.grpc_status() == Some(14),
            "{name}: {tried:?}"
        );
        assert_eq!(tried.header_lines("retry-after"), [b"1"], "{name}");
        assert!(
            !is_untried(&tried) && queued.iter().any(is_untried),
            "{name}"
        );

        for response in queued {
            assert_eq!(response.status, tried.status, "{name}");
            assert_eq!(response.text(), tried.text(), "{name}");
            for header in [
                "content-type",
                "retry-after",
                "grpc-status",
                "grpc-message",
                "x-mapped",
            ] {
                assert_eq!(
                    response.header(header),
                    tried.header(header),
                    "{name}: {header}"
                );
            }
        }
    }
}

fn is_untried(response: &Response) -> bool {
    response.header(DETAILS_HEADER) == Some("service_wait_timeout")
}
