//! Sends the probes of services that are down. The exchanges decide when, and learn the results.
//!
//! A probe goes straight to its cluster, so it passes no rate limit, authorization or access log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::executions::read_answer_head;
use super::host::{AnswerSize, CalloutId, Host, StreamId};
use crate::http::probe_mark;
use crate::response::outage::ProbeResult;

const TIMEOUT: Duration = Duration::from_secs(5);
const USER_AGENT: &str = "envoy-idempotency-probe";

/// The probes of one worker, at most one for each cluster.
#[derive(Debug, Default)]
pub struct Probes {
    /// The authority for each cluster whose probe waits for a callback that may send it.
    queued: BTreeMap<Vec<u8>, String>,
    /// The clusters that get no probe, although one is due.
    skipped: BTreeSet<Vec<u8>>,
    running: BTreeMap<CalloutId, Vec<u8>>,
}

/// Whether the cluster of this stream's request is known to lack the mark that forbids probes.
pub fn may_probe(host: &impl Host, stream: StreamId) -> bool {
    host.attribute(stream, &probe_mark::ATTRIBUTE)
        .is_ok_and(|mark| mark.is_none_or(|mark| mark == [0]))
}

/// Reads and judges the response to a probe.
pub fn read_result(host: &impl Host, size: AnswerSize) -> ProbeResult {
    let status = read_answer_head(host, size).and_then(|headers| headers.number(":status"));
    let body = match size.body {
        1..=ProbeResult::MAX_BODY_BYTES => host.answer_body(size.body),
        _ => None,
    };

    ProbeResult::from_response(status, &body.unwrap_or_default())
}

impl Probes {
    /// Queues a probe for `dispatch`, unless the result of a running one will do.
    pub fn submit(&mut self, cluster: Vec<u8>, authority: String) {
        if self.running.values().all(|probed| *probed != cluster) {
            self.queued.insert(cluster, authority);
        }
    }

    /// Lets `dispatch` report that the cluster's probe was not sent.
    pub fn skip(&mut self, cluster: Vec<u8>) {
        self.skipped.insert(cluster);
    }

    /// Sends the queued probes. Returns the cluster of the first one that is skipped, or that Envoy
    /// can't send.
    pub fn dispatch(&mut self, host: &mut impl Host) -> Option<Vec<u8>> {
        if let Some(cluster) = self.skipped.pop_first() {
            return Some(cluster);
        }

        while let Some((cluster, authority)) = self.queued.pop_first() {
            // A service may take each `OPTIONS` for a browser's preflight, and crash if one of its
            // headers is missing.
            let origin = format!("https://{authority}");
            let lines = [
                (":method", "OPTIONS"),
                (":path", "/"),
                (":authority", authority.as_str()),
                ("user-agent", USER_AGENT),
                ("accept", "*/*"),
                ("origin", origin.as_str()),
                ("access-control-request-method", "POST"),
                ("access-control-request-headers", "content-type"),
            ];

            match host.callout(&String::from_utf8_lossy(&cluster), &lines, &[], TIMEOUT) {
                Ok(callout) => self.running.insert(callout, cluster),
                Err(_) => return Some(cluster),
            };
        }

        None
    }

    pub fn is_running(&self, callout: CalloutId) -> bool {
        self.running.contains_key(&callout)
    }

    /// Removes a finished callout, and returns its cluster.
    pub fn take(&mut self, callout: CalloutId) -> Option<Vec<u8>> {
        self.running.remove(&callout)
    }
}
