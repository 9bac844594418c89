//! Reads Envoy's own log and the access log.

use std::path::PathBuf;
use std::time::Duration;

use super::{Envoy, MAIN};
use crate::wait::poll_until;

impl Envoy {
    pub fn access_log_lines(&self) -> Vec<String> {
        self.access_log_lines_of(MAIN)
    }

    pub fn access_log_lines_of(&self, listener: &str) -> Vec<String> {
        let text = std::fs::read(self.access_log(listener)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        // Skip a partially written last line.
        text.split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'))
            .map(str::to_owned)
            .collect()
    }

    /// Waits for a matching line in the main listener's access log.
    pub async fn wait_access_log(
        &self,
        matches: impl Fn(&str) -> bool,
        deadline: Duration,
    ) -> String {
        poll_until(deadline, "the line in the access log", async || {
            self.access_log_lines()
                .into_iter()
                .find(|line| matches(line))
        })
        .await
    }

    pub fn log(&self) -> PathBuf {
        self.dir.path().join("envoy.log")
    }

    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log()).unwrap_or_default()).into_owned()
    }

    pub fn log_contains(&self, text: &str) -> bool {
        self.log_text().contains(text)
    }

    /// Whether a VM of the filter has trapped.
    pub fn has_trapped(&self) -> bool {
        let log = self.log_text();
        ["Function: proxy_on_", "panicked at", "wasm_fail_stream"]
            .iter()
            .any(|sign| log.contains(sign))
            || self
                .access_log_lines()
                .iter()
                .any(|line| line.contains("wasm_fail_stream"))
    }

    pub async fn wait_log(&self, text: &str, deadline: Duration) {
        poll_until(
            deadline,
            &format!("{text:?} in the log of Envoy"),
            async || self.log_contains(text).then_some(()),
        )
        .await;
    }

    pub(super) fn access_log(&self, listener: &str) -> PathBuf {
        let name = if listener == MAIN {
            "access.log".to_owned()
        } else {
            format!("access-{listener}.log")
        };
        self.dir.path().join(name)
    }
}
