//! Envoy as the worker's [`Host`].

use std::cell::Cell;
use std::time::Duration;

use proxy_wasm::hostcalls as sdk;
use proxy_wasm::types::{MetricType, Status};

use super::grpc_service;
use super::hostcalls::{self, Buffer, Map};
use super::shared_data::HostCas;
use crate::clock::Timestamp;
use crate::config::{BodyFrom, Config, SharedDataConfig};
use crate::http::headers::HeaderBlock;
use crate::metrics::{Counter, Gauge, Histogram, Ids, MetricKind};
use crate::record::Owner;
use crate::response::reply::LocalReply;
use crate::store::embedded::SharedDataStore;
use crate::worker::host::{
    CalloutError, CalloutId, Direction, HeaderMap, Host, HostError, PipeId, PipeTarget, StreamId,
    open_shared_table,
};

/// The host returned data that violates its ABI.
const MALFORMED: HostError = HostError(u32::MAX);

/// The host interface of one root context.
pub struct Envoy {
    root: u32,
    /// The context that host calls act on. Envoy sets it to the callback's own with each callback.
    current: Cell<u32>,
    metrics: Ids<u32>,
    /// The filter state that passes a claim across an internal redirect. Its name is random, so
    /// that filter instances don't collide.
    handover_state: String,
    /// The root's wake-up queue. Items trigger a callback on its thread, outside stream callbacks.
    queue: u32,
    is_woken: bool,
    /// The queue for the reports of body readers, if the configuration has `body_from: reader`.
    report_queue: Option<u32>,
    /// The replies and resumes of the running callback of the root; absent in other callbacks.
    postponed: Option<Vec<(StreamId, StreamAction)>>,
    /// A request's route has had metadata, of any filter.
    has_seen_route_metadata: Cell<bool>,
}

enum StreamAction {
    Reply(LocalReply),
    Resume(Direction),
    Reset,
}

impl Envoy {
    /// Creates the host for the current root context.
    ///
    /// # Errors
    /// Fails if the host provides no random bytes or no queue.
    pub fn new(root: u32, config: &Config) -> Result<Self, String> {
        // Names made of the time and context ids collide between workers, and then one worker gets
        // all the wakes.
        let name = u128::from_le_bytes(random()?);
        let register = |purpose| {
            sdk::register_shared_queue(&format!("idempotency:{name:032x}{purpose}"))
                .map_err(|status| format!("the host gives no queue ({status:?})"))
        };
        let queue = register("")?;
        let report_queue = if config.body_from == BodyFrom::Reader {
            Some(register(":reports")?)
        } else {
            None
        };

        let handover_state = format!("idempotency_handover_{name:032x}");
        declare_request_state(&handover_state);

        Ok(Self {
            root,
            current: Cell::new(root),
            metrics: Ids::define(config, define_metric),
            handover_state,
            queue,
            is_woken: false,
            report_queue,
            postponed: None,
            has_seen_route_metadata: Cell::new(false),
        })
    }

    /// Records the context of the current callback.
    pub fn note_context(&self, context: u32) {
        self.current.set(context);
    }

    /// Makes host calls act on the root, also in the callback of another root.
    pub fn enter_root(&self) {
        if sdk::set_effective_context(self.root).is_ok() {
            self.current.set(self.root);
        }
    }

    /// Keeps replies and resumes back until [`Self::run_postponed`].
    ///
    /// Envoy queues them, and runs the queue when any callback returns. A stream to Redis that
    /// fails within its host call has such a callback, so a queued reply would re-enter the worker.
    pub fn postpone_actions(&mut self) {
        self.postponed = Some(Vec::new());
    }

    /// Carries out the replies, resumes and resets that were kept back, and stops postponing.
    pub fn run_postponed(&mut self) {
        for (stream, action) in self.postponed.take().unwrap_or_default() {
            if self.act_on_stream(stream, action).is_err() {
                self.count(Counter::HostErrors, 1);
            }
        }
    }

    /// Replies to, resumes or resets a stream: at once, or in [`Self::run_postponed`].
    fn act_on_stream(&mut self, stream: StreamId, action: StreamAction) -> Result<(), HostError> {
        if let Some(postponed) = &mut self.postponed {
            postponed.push((stream, action));
            return Ok(());
        }

        self.switch_to_stream(stream)?;
        match action {
            StreamAction::Reply(reply) => {
                let status = u32::from(reply.status);
                hostcalls::send_local_response(
                    status,
                    reply.code_details,
                    &reply.headers,
                    reply.body(),
                )
            }
            StreamAction::Resume(held) => hostcalls::resume(held),
            StreamAction::Reset => hostcalls::reset_response(),
        }
    }

    /// Empties the wake-up queue and allows the next wake. Returns `false`, and does nothing, if
    /// `queue` is another one.
    pub fn take_wakes(&mut self, queue: u32) -> bool {
        if queue != self.queue {
            return false;
        }

        while let Ok(Some(_)) = sdk::dequeue_shared_queue(queue) {}
        self.is_woken = false;
        true
    }

    /// Makes the following host calls act on `context`.
    fn switch_to(&self, context: u32) -> Result<(), HostError> {
        if self.current.get() != context {
            sdk::set_effective_context(context).map_err(|status| HostError(status as u32))?;
            self.current.set(context);
        }
        Ok(())
    }

    fn switch_to_stream(&self, StreamId(stream): StreamId) -> Result<(), HostError> {
        self.switch_to(u32::try_from(stream).map_err(|_| MALFORMED)?)
    }
}

/// Returns random bytes, or a message for the operator.
pub fn random<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    if hostcalls::fill_random(&mut bytes) {
        Ok(bytes)
    } else {
        Err("the host gives no random bytes".to_owned())
    }
}

const fn map_of(map: HeaderMap) -> Map {
    match map {
        HeaderMap::Request => Map::Request,
        HeaderMap::RequestTrailers => Map::RequestTrailers,
        HeaderMap::Response => Map::Response,
        HeaderMap::ResponseTrailers => Map::ResponseTrailers,
    }
}

fn read_map(map: Map) -> Result<HeaderBlock, HostError> {
    #[cfg(feature = "test-hooks")]
    super::test_hooks::withhold(map)?;
    HeaderBlock::parse(hostcalls::header_pairs(map)?).map_err(|_| MALFORMED)
}

impl Host for Envoy {
    type SharedData = HostCas;
    type Table = SharedDataStore<HostCas>;

    fn shared_data(&self) -> HostCas {
        HostCas
    }

    fn open_table(
        &self,
        namespace: &str,
        settings: &SharedDataConfig,
    ) -> Result<Self::Table, String> {
        open_shared_table(self, namespace, settings)
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millis(hostcalls::monotonic_millis())
    }

    fn random(&self, bytes: &mut [u8]) -> bool {
        hostcalls::fill_random(bytes)
    }

    fn set_tick(&mut self, period: Duration) -> bool {
        sdk::set_tick_period(period).is_ok()
    }

    fn wake(&mut self) {
        if !self.is_woken {
            // If this fails, the next tick does the work.
            self.is_woken = sdk::enqueue_shared_queue(self.queue, None).is_ok();
        }
    }

    fn report_queue(&self) -> Option<u32> {
        self.report_queue
    }

    fn next_report(&mut self) -> Option<Vec<u8>> {
        sdk::dequeue_shared_queue(self.report_queue?).ok()?
    }

    fn callout(
        &mut self,
        cluster: &str,
        lines: &[(&str, &str)],
        body: &[u8],
        timeout: Duration,
    ) -> Result<CalloutId, CalloutError> {
        // A callout belongs to the context that host calls act on, and ends with it.
        self.switch_to(self.root)
            .map_err(|_| CalloutError::Unreachable)?;

        let body = (!body.is_empty()).then_some(body);
        match sdk::dispatch_http_call(cluster, lines.to_vec(), body, Vec::new(), timeout) {
            Ok(token) => Ok(CalloutId(token)),
            Err(Status::BadArgument) => Err(CalloutError::UnknownCluster),
            Err(_) => Err(CalloutError::Unreachable),
        }
    }

    fn answer_head(&self) -> Option<HeaderBlock> {
        read_map(Map::CalloutResponse).ok()
    }

    fn answer_body(&self, size: usize) -> Option<Vec<u8>> {
        hostcalls::buffer(Buffer::CalloutResponseBody, 0, size).ok()
    }

    fn answer_trailers(&self) -> Option<HeaderBlock> {
        read_map(Map::CalloutResponseTrailers).ok()
    }

    /// Opens a gRPC stream of raw bytes. The receiving listener strips the gRPC framing.
    fn open_pipe(&mut self, target: &PipeTarget) -> Result<PipeId, CalloutError> {
        self.switch_to(self.root)
            .map_err(|_| CalloutError::Unreachable)?;

        match grpc_service::open_stream(target) {
            Ok(token) => Ok(PipeId(token)),
            Err(Status::ParseFailure) => Err(CalloutError::UnknownCluster),
            Err(_) => Err(CalloutError::Unreachable),
        }
    }

    fn write_pipe(&mut self, PipeId(pipe): PipeId, bytes: &[u8]) {
        // The stream belongs to the root.
        if self.switch_to(self.root).is_ok() {
            let _ = sdk::send_grpc_stream_message(pipe, Some(bytes), false);
        }
    }

    fn pipe_data(&self, size: usize) -> Option<Vec<u8>> {
        hostcalls::buffer(Buffer::GrpcMessage, 0, size).ok()
    }

    fn close_pipe(&mut self, PipeId(pipe): PipeId) {
        if self.switch_to(self.root).is_ok() {
            let _ = sdk::cancel_grpc_stream(pipe);
        }
    }

    fn header(&self, stream: StreamId, map: HeaderMap, name: &str) -> Option<Vec<u8>> {
        self.switch_to_stream(stream).ok()?;
        hostcalls::header(map_of(map), name)
    }

    fn headers(&self, stream: StreamId, map: HeaderMap) -> Result<HeaderBlock, HostError> {
        self.switch_to_stream(stream)?;
        read_map(map_of(map))
    }

    fn body(
        &self,
        stream: StreamId,
        of: Direction,
        start: usize,
        size: usize,
    ) -> Result<Vec<u8>, HostError> {
        self.switch_to_stream(stream)?;
        let buffer = if of == Direction::Request {
            Buffer::RequestBody
        } else {
            Buffer::ResponseBody
        };
        hostcalls::buffer(buffer, start, size)
    }

    fn attribute(&self, stream: StreamId, path: &[&str]) -> Result<Option<Vec<u8>>, HostError> {
        self.switch_to_stream(stream)?;

        // Envoy looks up a field of the metadata by protobuf reflection, which is slow. Asking for
        // all of it is cheaper while it is empty, so do that until a route has some.
        if matches!(path, ["xds", "route_metadata", _, ..]) && !self.has_seen_route_metadata.get() {
            match hostcalls::property("xds\0route_metadata") {
                Ok(all) if all.as_ref().is_none_or(Vec::is_empty) => return Ok(None),
                Ok(_) | Err(_) => self.has_seen_route_metadata.set(true),
            }
        }

        hostcalls::property(&path.join("\0"))
    }

    fn offered(&self, stream: StreamId) -> Option<Vec<u8>> {
        self.attribute(stream, &[&self.handover_state]).ok()?
    }

    fn set_header(
        &mut self,
        stream: StreamId,
        map: HeaderMap,
        name: &str,
        value: &[u8],
    ) -> Result<(), HostError> {
        self.switch_to_stream(stream)?;
        hostcalls::set_header(map_of(map), name, value)
    }

    fn remove_header(
        &mut self,
        stream: StreamId,
        map: HeaderMap,
        name: &str,
    ) -> Result<(), HostError> {
        self.switch_to_stream(stream)?;
        hostcalls::remove_header(map_of(map), name)
    }

    fn replace_response_head(&mut self, stream: StreamId, lines: &[u8]) -> Result<(), HostError> {
        self.switch_to_stream(stream)?;
        hostcalls::set_header_pairs(Map::Response, lines)
    }

    fn publish(&mut self, stream: StreamId, name: &str, value: &str) -> Result<(), HostError> {
        self.switch_to_stream(stream)?;
        hostcalls::set_filter_state(name, value.as_bytes())
    }

    fn offer(&mut self, stream: StreamId, owner: &Owner) -> Result<(), HostError> {
        self.switch_to_stream(stream)?;
        hostcalls::set_filter_state(&self.handover_state, owner.bytes())
    }

    fn reply(&mut self, stream: StreamId, reply: LocalReply) -> Result<(), HostError> {
        self.act_on_stream(stream, StreamAction::Reply(reply))
    }

    fn replace_response_body(
        &mut self,
        stream: StreamId,
        size: usize,
        body: &[u8],
    ) -> Result<(), HostError> {
        self.switch_to_stream(stream)?;
        hostcalls::splice(Buffer::ResponseBody, size, body)
    }

    fn add_response_trailers(
        &mut self,
        stream: StreamId,
        trailers: &HeaderBlock,
    ) -> Result<(), HostError> {
        self.switch_to_stream(stream)?;
        trailers
            .iter()
            .try_for_each(|(name, value)| hostcalls::add_header(Map::ResponseTrailers, name, value))
    }

    fn reset(&mut self, stream: StreamId) -> Result<(), HostError> {
        self.act_on_stream(stream, StreamAction::Reset)
    }

    fn resume(&mut self, stream: StreamId, held: Direction) -> Result<(), HostError> {
        self.act_on_stream(stream, StreamAction::Resume(held))
    }

    fn count(&mut self, counter: Counter, amount: u64) {
        let amount = i64::try_from(amount).unwrap_or(i64::MAX);
        add_to_metric(self.metrics.counter(counter), amount);
    }

    fn count_by_rule(&mut self, index: usize) {
        add_to_metric(self.metrics.by_rule(index), 1);
    }

    fn shift(&mut self, gauge: Gauge, by: i64) {
        add_to_metric(self.metrics.gauge(gauge), by);
    }

    fn set_gauge(&mut self, gauge: Gauge, value: u64) {
        if let Some(id) = self.metrics.gauge(gauge) {
            let _ = sdk::record_metric(id, value);
        }
    }

    fn record(&mut self, histogram: Histogram, value: u64) {
        if let Some(id) = self.metrics.histogram(histogram) {
            let _ = sdk::record_metric(id, value);
        }
    }

    fn warn(&mut self, text: &str) {
        log::warn!("{text}");
    }
}

fn define_metric(kind: MetricKind, name: &str) -> Option<u32> {
    let kind = match kind {
        MetricKind::Counter => MetricType::Counter,
        MetricKind::Gauge => MetricType::Gauge,
        MetricKind::Histogram => MetricType::Histogram,
    };
    sdk::define_metric(kind, name).ok()
}

fn add_to_metric(metric: Option<u32>, by: i64) {
    if let Some(id) = metric
        && by != 0
    {
        let _ = sdk::increment_metric(id, by);
    }
}

/// Declares a filter state that outlives an internal redirect
/// (`envoy.source.extensions.common.wasm. DeclarePropertyArguments`: field 1 is the name, field 5
/// the life span, 1 of which is the downstream request).
fn declare_request_state(name: &str) {
    let mut arguments = vec![0x0a, u8::try_from(name.len()).unwrap_or(0)];
    arguments.extend_from_slice(name.as_bytes());
    arguments.extend_from_slice(&[0x28, 0x01]);

    if sdk::call_foreign_function("declare_property", Some(&arguments)).is_err() {
        log::warn!(
            "filter state can't be declared: a request that is redirected inside Envoy ends as failed"
        );
    }
}
