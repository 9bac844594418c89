//! The options of a verification.

use std::time::Duration;

use reqwest::header::HeaderName;

use crate::check::Check;

/// The fields are the arguments of `idempotency verify`, which docs/reference/checks.md#verify
/// explains. Messages name them as arguments.
#[derive(Debug, Clone)]
pub struct Options {
    pub curl: String,
    pub rule: Option<String>,
    pub key_header: Option<HeaderName>,
    pub key_field: Option<String>,
    pub distinct: Option<String>,
    pub count: Option<String>,
    pub count_pointer: Option<String>,
    pub count_wait: Duration,
    pub replay_header: Option<HeaderName>,
    pub other_caller: Vec<String>,
    pub also: Vec<String>,
    pub failing: Option<String>,
    pub skip: Vec<Check>,
    pub concurrency: u16,
    pub timeout: Duration,
    pub strict: bool,
}

impl Options {
    /// The defaults, for a request that is written as a curl command line.
    pub fn new(curl: impl Into<String>) -> Self {
        Self {
            curl: curl.into(),
            rule: None,
            key_header: None,
            key_field: None,
            distinct: None,
            count: None,
            count_pointer: None,
            count_wait: Duration::from_secs(1),
            replay_header: None,
            other_caller: Vec::new(),
            also: Vec::new(),
            failing: None,
            skip: Vec::new(),
            concurrency: 20,
            timeout: Duration::from_secs(30),
            strict: false,
        }
    }
}
