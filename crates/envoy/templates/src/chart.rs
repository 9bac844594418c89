//! The values for the Helm chart, and the patch for the proxies' pods, which `init --kubernetes` writes.

use std::time::Duration;

use askama::Template;
use idempotency::config::parse_any_duration;
use serde_json::{Map, Value, json};

use crate::starter::RunSetting;

const DRAIN: &str = "terminationDrainDuration";
/// What the store needs after the end of a request, and a container after its drain.
const MARGIN: Duration = Duration::from_secs(5);
/// Proxies send requests to a stopping pod for about as long.
const PRE_STOP: Duration = Duration::from_secs(5);

/// Its `Display` is the YAML.
#[derive(Template)]
#[template(path = "chart/values.yaml", escape = "none")]
pub struct Values {
    pub settings: Vec<RunSetting>,
    /// The filter's settings, as YAML.
    pub filter: String,
}

/// A strategic merge patch for a Deployment. Its `Display` is the YAML.
#[derive(Template)]
#[template(path = "chart/pods.yaml", escape = "none")]
pub struct PodPatch<'a> {
    pub image: String,
    /// How long a payment may take.
    pub time_limit: Duration,
    /// What the pods have now. No time gets shorter.
    pub proxy_config: Map<String, Value>,
    pub proxy_mounts: Map<String, Value>,
    pub grace_period: Duration,
    /// The service's containers that get a sleep before their stop. `None` if the pods have only a proxy.
    pub sleeping: Option<Vec<&'a str>>,
}

/// What makes istiod apply the patch to a Gateway of the Gateway API. Its `Display` is the YAML.
#[derive(Template)]
#[template(path = "chart/gateway-pods.yaml", escape = "none")]
pub struct GatewayPatch<'a> {
    pub namespace: &'a str,
    pub gateway: &'a str,
    pub pods: PodPatch<'a>,
}

impl GatewayPatch<'_> {
    fn config_map(&self) -> String {
        format!("{}-pods", self.gateway)
    }
}

impl PodPatch<'_> {
    fn drain_time(&self) -> Duration {
        let present = self
            .proxy_config
            .get(DRAIN)
            .and_then(Value::as_str)
            .and_then(parse_any_duration);
        present
            .unwrap_or_default()
            .max(self.time_limit + PRE_STOP + MARGIN)
    }

    fn grace_seconds(&self) -> u64 {
        self.grace_period
            .max(self.drain_time().saturating_add(MARGIN))
            .as_secs()
    }

    fn config_annotation(&self) -> Value {
        let mut config = self.proxy_config.clone();
        config.insert(
            DRAIN.to_owned(),
            json!(format!("{}s", self.drain_time().as_secs())),
        );
        config
            .entry("holdApplicationUntilProxyStarts")
            .or_insert(json!(true));
        json!(Value::Object(config).to_string())
    }

    fn mounts_annotation(&self) -> Value {
        let mut mounts = self.proxy_mounts.clone();
        mounts.insert("module".to_owned(), json!({"mountPath": "/module"}));
        json!(Value::Object(mounts).to_string())
    }
}
