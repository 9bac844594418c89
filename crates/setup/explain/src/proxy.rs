//! A fake proxy that passes one request to the filter's worker and records the worker's actions.

use std::time::Duration;

use idempotency::cas::{Cas, CasError, Seen, Slot};
use idempotency::clock::Timestamp;
use idempotency::config::SharedDataConfig;
use idempotency::http::headers::{Attributes as _, HeaderBlock};
use idempotency::metrics::{Counter, Gauge, Histogram};
use idempotency::record::Owner;
use idempotency::request::policy::RouteOverride;
use idempotency::response::reply::LocalReply;
use idempotency::store::embedded::SharedDataStore;
use idempotency::worker::host::{
    CalloutError, CalloutId, Direction, HeaderMap, Host, HostError, StreamId, open_shared_table,
};

use crate::request::Request;

pub struct Proxy<'r> {
    pub request: &'r Request,
    pub actions: Actions,
}

/// What the worker did with the request.
#[derive(Default)]
pub struct Actions {
    pub reply: Option<LocalReply>,
    pub is_resumed: bool,
    /// The timeout of the detached execution, if one started.
    pub execution: Option<Duration>,
    /// The request headers, if the worker changed or sent them.
    pub lines: Vec<(String, String)>,
}

impl Actions {
    pub fn header(&self, wanted: &str) -> Option<&str> {
        let (_, value) = self.lines.iter().find(|(name, _)| name == wanted)?;
        Some(value)
    }
}

/// Stores nothing, because `explain` needs no state after the decision.
pub struct NoSharedData;

impl Cas for NoSharedData {
    fn load(&self, _: &str) -> Result<Slot, CasError> {
        Err(CasError::Host)
    }

    fn swap(&self, _: &str, _: Seen, _: &[u8]) -> Result<(), CasError> {
        Err(CasError::Host)
    }
}

type HostResult = Result<(), HostError>;

impl Host for Proxy<'_> {
    type SharedData = NoSharedData;
    type Table = SharedDataStore<NoSharedData>;

    fn shared_data(&self) -> NoSharedData {
        NoSharedData
    }

    fn open_table(
        &self,
        namespace: &str,
        settings: &SharedDataConfig,
    ) -> Result<Self::Table, String> {
        open_shared_table(self, namespace, settings)
    }

    fn now(&self) -> Timestamp {
        Timestamp::default()
    }

    fn random(&self, _: &mut [u8]) -> bool {
        true
    }

    fn set_tick(&mut self, _: Duration) -> bool {
        true
    }

    fn wake(&mut self) {}

    /// Records the callout as a detached execution, and sends nothing.
    fn callout(
        &mut self,
        _: &str,
        lines: &[(&str, &str)],
        _: &[u8],
        timeout: Duration,
    ) -> Result<CalloutId, CalloutError> {
        self.actions.execution = Some(timeout);
        self.actions.lines = lines
            .iter()
            .map(|(name, value)| ((*name).into(), (*value).into()))
            .collect();
        Ok(CalloutId(1))
    }

    fn answer_head(&self) -> Option<HeaderBlock> {
        None
    }

    fn answer_body(&self, _: usize) -> Option<Vec<u8>> {
        None
    }

    fn answer_trailers(&self) -> Option<HeaderBlock> {
        None
    }

    fn header(&self, _: StreamId, _: HeaderMap, name: &str) -> Option<Vec<u8>> {
        self.request.headers.first(name).map(<[u8]>::to_vec)
    }

    fn headers(&self, _: StreamId, _: HeaderMap) -> Result<HeaderBlock, HostError> {
        Ok(self.request.headers.clone())
    }

    fn body(&self, _: StreamId, _: Direction, _: usize, _: usize) -> Result<Vec<u8>, HostError> {
        Ok(self.request.body.clone())
    }

    /// Answers for the route's metadata from `--route-rule` and `--route-off`, and for other
    /// attributes from the request.
    fn attribute(&self, _: StreamId, path: &[&str]) -> Result<Option<Vec<u8>>, HostError> {
        let route_field = match path {
            [
                "xds",
                "route_metadata",
                "filter_metadata",
                "idempotency",
                field @ ..,
            ] => field,
            // The command has no route table, so it assumes a route that leads to a service.
            ["xds", "cluster_name"] => {
                let cluster = self.request.attributes.attribute(path);
                return Ok(Some(cluster.unwrap_or_else(|| b"service".to_vec())));
            }
            _ => return Ok(self.request.attributes.attribute(path)),
        };

        Ok(match (&self.request.route, route_field) {
            (RouteOverride::Off, ["off"]) => Some(vec![1]),
            (RouteOverride::Rule(name), ["rule"]) => Some(name.clone()),
            (RouteOverride::Off | RouteOverride::Rule(_), []) => Some(Vec::new()),
            (RouteOverride::None | RouteOverride::Off | RouteOverride::Rule(_), _) => None,
        })
    }

    fn offered(&self, _: StreamId) -> Option<Vec<u8>> {
        None
    }

    fn set_header(&mut self, _: StreamId, _: HeaderMap, name: &str, value: &[u8]) -> HostResult {
        self.actions
            .lines
            .push((name.to_owned(), String::from_utf8_lossy(value).into_owned()));
        Ok(())
    }

    fn remove_header(&mut self, _: StreamId, _: HeaderMap, _: &str) -> HostResult {
        Ok(())
    }

    fn replace_response_head(&mut self, _: StreamId, _: &[u8]) -> HostResult {
        Ok(())
    }

    fn publish(&mut self, _: StreamId, _: &str, _: &str) -> HostResult {
        Ok(())
    }

    fn offer(&mut self, _: StreamId, _: &Owner) -> HostResult {
        Ok(())
    }

    fn reply(&mut self, _: StreamId, reply: LocalReply) -> HostResult {
        self.actions.reply = Some(reply);
        Ok(())
    }

    fn resume(&mut self, _: StreamId, _: Direction) -> HostResult {
        self.actions.is_resumed = true;
        Ok(())
    }

    fn count(&mut self, _: Counter, _: u64) {}

    fn count_by_rule(&mut self, _: usize) {}

    fn shift(&mut self, _: Gauge, _: i64) {}

    fn set_gauge(&mut self, _: Gauge, _: u64) {}

    fn record(&mut self, _: Histogram, _: u64) {}

    fn warn(&mut self, _: &str) {}
}
