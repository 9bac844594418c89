//! The format of the files in `cases/`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::files::{files, read};
use crate::merge::parse_yaml;

pub const FOLDER: &str = "crates/cli/tests/configuration/into/meaning";

/// Some of Envoy's settings, and the requests that exercise them.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Case {
    pub name: String,
    #[serde(default)]
    pub execution: Execution,
    /// The first version of Envoy, of those that are tested, that has these settings.
    #[serde(default)]
    pub since_envoy: [u32; 3],
    /// Merges into `base.yaml`: lists grow, `null` removes a field, and `field!` replaces one.
    pub settings: Value,
    pub requests: Vec<Probe>,
    /// Headers that each request needs in order to pass these settings.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// Two cases with a common claim exclude each other. `all` excludes any other case.
    #[serde(default)]
    pub claims: Vec<String>,
    #[serde(default)]
    pub vouch_for: Vec<String>,
    /// Whether Envoy draws one of two hosts for each request.
    #[serde(default)]
    pub draws_host: bool,
    /// The beginnings of the facts whose rest is random under these settings.
    #[serde(default)]
    pub random: Vec<String>,
    /// The beginnings of the facts in which these settings meet a documented difference.
    #[serde(default)]
    pub different_if_detached: Vec<String>,
    /// The number of logs in which both listeners write a detached request's line.
    #[serde(default)]
    pub doubled_logs: usize,
}

/// How a request gets to the service after `--into`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Execution {
    #[default]
    Detached,
    Inline,
}

/// A request, and what shows that it has exercised its case.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Probe {
    pub method: String,
    pub path: String,
    pub host: String,
    pub headers: BTreeMap<String, String>,
    pub body: String,
    pub trailers: BTreeMap<String, String>,
    /// The client's address.
    pub source: String,
    pub protocol: ClientProtocol,
    /// Overrides that of the case.
    pub execution: Option<Execution>,
    /// How often the service runs if the case is alone.
    pub runs: usize,
    /// Texts that the facts have before `--into` if the case is alone.
    pub shows: Vec<String>,
    /// Texts that they then lack.
    pub lacks: Vec<String>,
    /// Whether a listener that traces reports a span.
    pub is_sampled: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum ClientProtocol {
    #[serde(rename = "HTTP/1.0")]
    Http10,
    #[serde(rename = "HTTP/1.1")]
    Http11,
    #[serde(rename = "HTTP/2")]
    Http2,
}

impl Probe {
    /// Whether the rule covers it. Each POST of the cases is a payment.
    pub fn is_covered(&self) -> bool {
        self.method == "POST"
    }
}

impl Default for Probe {
    fn default() -> Self {
        Self {
            method: "POST".to_owned(),
            path: "/payments".to_owned(),
            host: "shop.test".to_owned(),
            headers: BTreeMap::new(),
            body: "amount=1".to_owned(),
            trailers: BTreeMap::new(),
            source: "127.0.0.2".to_owned(),
            protocol: ClientProtocol::Http11,
            execution: None,
            runs: 1,
            shows: Vec::new(),
            lacks: Vec::new(),
            is_sampled: true,
        }
    }
}

pub fn catalogue() -> Vec<Case> {
    files(format!("{FOLDER}/cases"), "yaml")
        .iter()
        .flat_map(|path| load::<Vec<Case>>(path.to_str().unwrap()))
        .collect()
}

/// Reads a YAML file, in which `$HTTP` and `$EXT` abbreviate the beginnings of types.
pub fn load<T: DeserializeOwned>(path: &str) -> T {
    let text = read(path)
        .replace("$HTTP.", "$EXT.filters.http.")
        .replace("$EXT.", "type.googleapis.com/envoy.extensions.");

    serde_json::from_value(parse_yaml(&text)).unwrap_or_else(|error| panic!("{path}: {error}"))
}
