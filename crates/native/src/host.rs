//! Envoy as the worker's [`Host`].

use std::cell::Cell;
use std::collections::VecDeque;
use std::ptr;
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use idempotency::cas::MemoryCas;
use idempotency::clock::Timestamp;
use idempotency::config::SharedDataConfig;
use idempotency::http::headers::HeaderBlock;
use idempotency::metrics::{Counter, Gauge, Histogram};
use idempotency::record::Owner;
use idempotency::request::native_attributes::{CLAIMS_STATE, metadata_attribute};
use idempotency::response::replay::{EXECUTED, REPLAYED};
use idempotency::response::reply::LocalReply;
use idempotency::sorted::IdMap;
use idempotency::worker::host::{
    Action, CalloutError, CalloutId, Direction, HeaderMap, Host, HostError, StreamId,
};
use idempotency::worker::{ExchangeId, Worker};

use crate::abi::{self, Buffer, Config, Filter, Line, Scheduler, SetState};
use crate::metrics::Metrics;
use crate::panics::guard;
use crate::redis::{Outcome, Redis};
use crate::seat::{Pace, Seat};
use crate::table::TableStore;

const ROUTE_METADATA: &[u8] = b"idempotency";
/// A call to Envoy failed. The ABI reports no reason.
const REFUSED: HostError = HostError(1);

/// Per-stream state, used only on the stream's thread.
pub struct Stream {
    filter: Filter,
    pub seat: Arc<Seat>,
    id: Cell<StreamId>,
    /// Absent unless a rule covers the request, and once the stream has closed.
    pub exchange: Cell<Option<ExchangeId>>,
    pub is_destroyed: Cell<bool>,
    /// Whether bytes of the request, and of the response, are held in Envoy's buffer.
    holds: (Cell<bool>, Cell<bool>),
}

impl Stream {
    #[allow(clippy::arc_with_non_send_sync, reason = "another thread may drop the worker's share")]
    pub fn new(filter: Filter, seat: Arc<Seat>) -> Arc<Self> {
        let (id, exchange, is_destroyed, holds) = Default::default();
        Arc::new(Self { filter, seat, id, exchange, is_destroyed, holds })
    }

    /// Runs a stream hook. Returns `None` if the configuration was destroyed or the hook panicked.
    pub fn enter<T>(&self, hook: &str, act: impl FnOnce(&mut Worker<Envoy>) -> T) -> Option<T> {
        self.seat.enter(|worker| {
            let result = guard(hook, || act(worker));
            if result.is_none() {
                self.forget(worker);
            }
            result
        })
    }

    /// Handles the request headers.
    pub fn begin(self: &Arc<Self>, worker: &mut Worker<Envoy>, end: bool) -> Action {
        worker.host().open(self);
        let (action, exchange) = worker.on_request_head(self.id.get(), end);
        match exchange {
            Some(_) => self.exchange.set(exchange),
            None => worker.host().close(self),
        }
        action
    }

    /// Drops the stream's exchange. Any claim remains until its lease expires.
    pub fn forget(&self, worker: &mut Worker<Envoy>) {
        if let Some(exchange) = self.exchange.get() {
            guard("forget", || worker.forget_stream(exchange));
        }
        worker.host().close(self);
    }

    /// Refuses a request whose hook has not decided.
    pub fn refuse(&self) -> u32 {
        if !self.is_destroyed.get() {
            self.send_local_reply(503, Vec::new(), Buffer::of(""), "idempotency_panic");
        }
        abi::STOP
    }

    /// The stream must be open.
    fn send_local_reply(&self, status: u16, mut headers: Vec<Line>, body: Buffer, details: &str) {
        // Envoy would give a gRPC client the status OK, unless the reply has a status of its own.
        if self.header(abi::REQUEST_HEADERS, "content-type").is_some_and(|kind| is_grpc(&kind)) {
            headers.push(Line::of((b"grpc-status", grpc_status(status))));
        }
        let (status, details) = (u32::from(status), Buffer::of(details));
        // SAFETY: the stream is open, and the buffers outlive the call.
        unsafe {
            abi::http_send_response(self.filter, status, headers.as_ptr(), headers.len(), body, details)
        };
    }

    /// Returns the first value of a header. The stream must be open.
    pub fn header(&self, kind: u32, name: &str) -> Option<Vec<u8>> {
        let name = Buffer::of(name);
        // SAFETY: the stream is open, and the count pointer may be null.
        value_of(|value| unsafe { abi::http_get_header(self.filter, kind, name, value, 0, ptr::null_mut()) })
    }

    /// Handles a body chunk. `decide` receives the total of buffered and new bytes.
    pub fn on_body(&self, of: Direction, decide: impl FnOnce(usize) -> Action) -> Action {
        // SAFETY: this runs in a hook of the stream.
        let sizes = self.body_parts(of).map(|kind| unsafe { abi::http_get_body_size(self.filter, kind) });
        let action = decide(sizes.sum());
        self.holds(of).set(action == Action::Pause);
        action
    }

    fn holds(&self, of: Direction) -> &Cell<bool> {
        if of == Direction::Request { &self.holds.0 } else { &self.holds.1 }
    }

    /// Yields the buffered part of a body, then the new part.
    fn body_parts(&self, of: Direction) -> impl Iterator<Item = u32> {
        let (buffered, received, are_same) = match of {
            Direction::Request => abi::REQUEST_BODY,
            Direction::Response => abi::RESPONSE_BODY,
        };
        // Unless this filter holds something, the buffered data belongs to other filters.
        // SAFETY: both callers have an open stream.
        let holds_more = self.holds(of).get() && !unsafe { are_same(self.filter) };
        holds_more.then_some(buffered).into_iter().chain([received])
    }

    /// The caller must not hold the worker's lock.
    pub fn carry_out(&self, act: Act) {
        match act {
            // A panic or the previous action has ended the exchange.
            _ if self.exchange.get().is_none() => {}
            Act::Reply(reply) => self.send(reply),
            // SAFETY: a stream with an exchange is open.
            Act::Resume(Direction::Request) => unsafe { abi::http_filter_continue_decoding(self.filter) },
            // SAFETY: a stream with an exchange is open.
            Act::Resume(Direction::Response) => unsafe { abi::http_filter_continue_encoding(self.filter) },
        }
    }

    fn send(&self, mut reply: LocalReply) {
        let (filter, headers) = (self.filter, HeaderBlock::parse(std::mem::take(&mut reply.headers)));
        let mut lines: Vec<_> = headers.iter().flat_map(HeaderBlock::iter).map(Line::of).collect();
        let (body, has_body) = (Buffer::of(reply.body()), !reply.body().is_empty());
        if ![REPLAYED, EXECUTED].contains(&reply.code_details) {
            return self.send_local_reply(reply.status, lines, body, reply.code_details);
        }
        // Envoy adds the route's response headers to a local reply, but an upstream response already has them.
        let (status, length) = (reply.status.to_string(), reply.body().len().to_string());
        lines.insert(0, Line::of((b":status", status.as_bytes())));
        lines.extend(has_body.then(|| Line::of((b"content-length", length.as_bytes()))));
        // SAFETY: the stream is open, and the headers outlive the call.
        unsafe { abi::http_send_response_headers(filter, lines.as_ptr(), lines.len(), !has_body) };
        if has_body && !self.is_destroyed.get() {
            // SAFETY: the filter is still alive, and the body outlives the call.
            unsafe { abi::http_send_response_data(filter, body, true) };
        }
    }
}

/// Whether Envoy turns a local reply to a request of this content type into a gRPC status (`source/common/grpc/common.cc`).
fn is_grpc(content_type: &[u8]) -> bool {
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+', ..]))
}

/// The mapping that Envoy applies to the Wasm module's replies (`source/common/grpc/status.cc`).
const fn grpc_status(http_status: u16) -> &'static [u8] {
    match http_status {
        400 => b"13",
        401 => b"16",
        403 => b"7",
        404 => b"12",
        429 | 502..=504 => b"14",
        _ => b"2",
    }
}

/// An action on a stream. Envoy re-enters the module during it, so it runs after the worker's lock is released.
pub enum Act {
    Reply(LocalReply),
    Resume(Direction),
}

/// A worker's pending tasks outside stream hooks.
#[derive(Default)]
pub struct Errands {
    pub is_woken: bool,
    pub is_tick_due: bool,
    pub answers: VecDeque<(CalloutId, Answer)>,
}

impl Errands {
    pub fn are_pending(&self) -> bool {
        self.is_woken || self.is_tick_due || !self.answers.is_empty()
    }
}

/// The result of a callout.
pub enum Answer {
    /// It was never sent.
    Unsent(CalloutError),
    /// No response arrived.
    Missing,
    /// The headers and body. A Redis reply has only a RESP body.
    Given(Option<HeaderBlock>, Vec<u8>),
}

/// A request queued for the main thread, the only one whose callouts can outlive a stream.
pub struct Callout {
    pub id: CalloutId,
    cluster: String,
    lines: HeaderBlock,
    body: Vec<u8>,
    timeout: Duration,
}

impl Callout {
    /// Sends the callout and returns its Envoy id. Must run on the main thread.
    pub fn send(&self, config: Config) -> Result<u64, CalloutError> {
        let lines: Vec<_> = self.lines.iter().map(Line::of).collect();
        let millis = u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX);
        let (cluster, body) = (Buffer::of(&self.cluster), Buffer::of(&self.body));
        let (mut id, send) = (0, abi::http_filter_config_http_callout);
        // SAFETY: `id` is writable, and the buffers outlive the call.
        let status = unsafe { send(config, &mut id, cluster, lines.as_ptr(), lines.len(), body, millis) };
        match status {
            abi::CALLOUT_IS_SENT => Ok(id),
            abi::CLUSTER_IS_UNKNOWN => Err(CalloutError::UnknownCluster),
            _ => Err(CalloutError::Unreachable),
        }
    }
}

/// One worker's interface to Envoy.
pub struct Envoy {
    pub metrics: Metrics,
    pace: Arc<Pace>,
    /// The open streams that have or may get an exchange. Ids are never reused.
    streams: IdMap<u64, Arc<Stream>>,
    last_stream: u64,
    /// Wakes this worker's thread. It belongs to one of the streams, and ends with that stream.
    way: Option<(StreamId, Scheduler)>,
    /// A wake-up of the thread is pending.
    pub is_called: bool,
    pub acts: Vec<(Arc<Stream>, Act)>,
    pub errands: Errands,
    /// Whether the worker is running on a non-Envoy thread.
    pub is_elsewhere: bool,
    /// The per-configuration name of the filter state that carries a claim across an internal redirect.
    handover_state: String,
    set_state: Option<SetState>,
    redis: Option<Redis>,
    /// This worker's seat, which receives Redis replies.
    pub seat: Weak<Seat>,
    last_callout: u32,
    /// The callouts for the main thread, and its scheduler with this worker's number.
    pub callouts: VecDeque<Callout>,
    main_thread: Scheduler,
    /// A wake-up of the main thread is pending.
    pub is_main_called: bool,
    number: u64,
    /// The answer that is being delivered.
    pub answer: (Cell<Option<HeaderBlock>>, Cell<Vec<u8>>),
}

impl Envoy {
    pub fn new(config: Config, number: u64, metrics: Metrics, pace: Arc<Pace>, redis: Option<Redis>) -> Self {
        Self {
            redis,
            seat: Weak::new(),
            last_callout: 0,
            callouts: VecDeque::new(),
            is_main_called: false,
            main_thread: Scheduler::of_main(config),
            number,
            answer: Default::default(),
            handover_state: format!("idempotency_handover_{config:?}"),
            // SAFETY: it has this signature in every release that has it, from 1.40 on.
            set_state: unsafe { abi::look_up("http_set_filter_state_value") },
            metrics,
            pace,
            streams: IdMap::default(),
            last_stream: 0,
            way: None,
            is_called: false,
            acts: Vec::new(),
            errands: Errands::default(),
            is_elsewhere: false,
        }
    }

    fn open(&mut self, opened: &Arc<Stream>) {
        self.last_stream = self.last_stream.wrapping_add(1);
        opened.id.set(StreamId(self.last_stream));
        self.streams.insert(self.last_stream, Arc::clone(opened));
    }

    /// Removes a stream that has closed or lost its exchange.
    pub fn close(&mut self, closed: &Stream) {
        closed.exchange.set(None);
        self.streams.remove(closed.id.get().0);
        self.way.take_if(|(through, _)| *through == closed.id.get());
    }

    /// Looks up an open stream. After a panic, the worker may pass stale ids.
    fn stream(&self, id: StreamId) -> Result<&Arc<Stream>, HostError> {
        self.streams.get(id.0).ok_or(REFUSED)
    }

    /// Keeps a scheduler as long as any stream is open. Each hook ends with this. The newest stream is likely to stay longest.
    pub fn keep_way(&mut self) {
        if self.way.is_none()
            && let Some(stream) = self.streams.get(self.last_stream).or_else(|| self.streams.any())
        {
            self.way = Some((stream.id.get(), Scheduler::of(stream.filter)));
            self.is_called = false;
        }
    }

    /// Schedules the errands on the worker's thread. Returns `false` if no stream is open, in which case any thread may run them.
    pub fn call(&mut self) -> bool {
        let Some((_, scheduler)) = &self.way else { return false };
        if !std::mem::replace(&mut self.is_called, true) {
            scheduler.call(0);
        }
        true
    }

    /// Schedules [`crate::seat::Plugin::on_main_thread`].
    pub fn call_main(&mut self) {
        if !std::mem::replace(&mut self.is_main_called, true) {
            self.main_thread.call(self.number);
        }
    }

    const fn next_callout(&mut self) -> CalloutId {
        self.last_callout = self.last_callout.wrapping_add(1);
        CalloutId(self.last_callout)
    }
}

/// A worker that threads take turns to run.
pub struct Confined(pub Worker<Envoy>);
// SAFETY: the worker's `Rc`s and `Cell`s never escape it, and the thread that runs it holds the seat's lock. While it has streams, only
// their thread runs it.
unsafe impl Send for Confined {}

const fn kind_of(map: HeaderMap) -> u32 {
    match map {
        HeaderMap::Request => abi::REQUEST_HEADERS,
        HeaderMap::RequestTrailers => abi::REQUEST_TRAILERS,
        HeaderMap::Response => abi::RESPONSE_HEADERS,
        HeaderMap::ResponseTrailers => abi::RESPONSE_TRAILERS,
    }
}

/// Copies an optional value from an Envoy getter.
fn value_of(get: impl FnOnce(&mut Buffer) -> bool) -> Option<Vec<u8>> {
    let mut value = Buffer::NONE;
    // SAFETY: Envoy filled it in just now.
    (get(&mut value) && value.is_some()).then(|| unsafe { value.bytes() }.to_vec())
}

const fn taken(is_taken: bool) -> Result<(), HostError> {
    if is_taken { Ok(()) } else { Err(REFUSED) }
}

/// Returns the id of a string attribute.
fn attribute_id(path: &[&str]) -> Option<u32> {
    Some(match path {
        ["request", "path"] => abi::REQUEST_PATH,
        ["request", "url_path"] => abi::REQUEST_URL_PATH,
        ["request", "host"] => abi::REQUEST_HOST,
        ["request", "scheme"] => abi::REQUEST_SCHEME,
        ["request", "method"] => abi::REQUEST_METHOD,
        ["request", "query"] => abi::REQUEST_QUERY,
        ["response", "code_details"] => abi::RESPONSE_CODE_DETAILS,
        ["connection", "subject_peer_certificate"] => abi::SUBJECT_PEER_CERTIFICATE,
        ["connection", "uri_san_peer_certificate"] => abi::URI_SAN_PEER_CERTIFICATE,
        ["connection", "sha256_peer_certificate_digest"] => abi::SHA256_PEER_CERTIFICATE_DIGEST,
        _ => return None,
    })
}

impl Host for Envoy {
    type SharedData = MemoryCas;
    type Table = TableStore;

    fn shared_data(&self) -> MemoryCas {
        static VALUES: LazyLock<MemoryCas> = LazyLock::new(MemoryCas::default);
        VALUES.clone()
    }

    fn open_table(&self, namespace: &str, settings: &SharedDataConfig) -> Result<TableStore, String> {
        Ok(TableStore::open(namespace, settings))
    }

    fn now(&self) -> Timestamp {
        now()
    }

    fn random(&self, bytes: &mut [u8]) -> bool {
        getrandom::fill(bytes).is_ok()
    }

    fn set_tick(&mut self, period: Duration) -> bool {
        self.pace.set(period);
        true
    }

    fn wake(&mut self) {
        self.errands.is_woken = true;
    }

    fn callout(
        &mut self,
        cluster: &str,
        lines: &[(&str, &str)],
        body: &[u8],
        timeout: Duration,
    ) -> Result<CalloutId, CalloutError> {
        let (id, cluster, lines) =
            (self.next_callout(), cluster.to_owned(), HeaderBlock::from_pairs(lines.iter().copied()));
        self.callouts.push_back(Callout { id, cluster, lines, body: body.to_vec(), timeout });
        self.call_main();
        Ok(id)
    }

    fn answer_head(&self) -> Option<HeaderBlock> {
        self.answer.0.take()
    }

    fn answer_body(&self, _size: usize) -> Option<Vec<u8>> {
        Some(self.answer.1.take())
    }

    const HAS_REDIS_CLIENT: bool = true;

    fn command(&mut self, words: &[impl AsRef<[u8]>], timeout: Duration) -> Result<CalloutId, CalloutError> {
        let id = self.next_callout();
        let (redis, seat) = (self.redis.as_ref().ok_or(CalloutError::Unreachable)?, Weak::clone(&self.seat));
        let answer = move |outcome| {
            let answer = match outcome {
                Outcome::Reply(reply) => Answer::Given(None, reply),
                Outcome::Missing => Answer::Missing,
                Outcome::Unsent => Answer::Unsent(CalloutError::Unreachable),
            };
            if let Some(seat) = seat.upgrade() {
                seat.deliver(id, answer);
            }
        };
        redis.send(words, timeout, Box::new(answer));
        Ok(id)
    }

    fn shard_of(&self, slot: u16) -> usize {
        self.redis.as_ref().map_or(0, |redis| redis.shard_of(slot))
    }

    fn header(&self, id: StreamId, map: HeaderMap, name: &str) -> Option<Vec<u8>> {
        self.stream(id).ok()?.header(kind_of(map), name)
    }

    fn headers(&self, id: StreamId, map: HeaderMap) -> Result<HeaderBlock, HostError> {
        let (filter, kind) = (self.stream(id)?.filter, kind_of(map));
        // SAFETY: the stream is open.
        let count = unsafe { abi::http_get_headers_size(filter, kind) };
        let mut lines = vec![Line { name: Buffer::NONE, value: Buffer::NONE }; count];
        // SAFETY: `lines` has one slot per header.
        taken(unsafe { abi::http_get_headers(filter, kind, lines.as_mut_ptr()) })?;
        // SAFETY: Envoy filled them in just now.
        let pairs = lines.into_iter().map(|line| unsafe { (line.name.bytes(), line.value.bytes()) });
        Ok(HeaderBlock::from_pairs(pairs))
    }

    fn body(&self, id: StreamId, of: Direction, start: usize, size: usize) -> Result<Vec<u8>, HostError> {
        let stream = self.stream(id)?;
        let (mut skipped, mut body) = (start, Vec::with_capacity(size));
        for kind in stream.body_parts(of) {
            let filter = stream.filter;
            // SAFETY: the stream is open.
            let count = unsafe { abi::http_get_body_chunks_size(filter, kind) };
            let mut chunks = vec![Buffer::NONE; count];
            // SAFETY: `chunks` has one slot per chunk.
            let is_there = unsafe { abi::http_get_body_chunks(filter, kind, chunks.as_mut_ptr()) };
            for chunk in chunks.into_iter().filter(|_| is_there) {
                // SAFETY: Envoy filled it in just now.
                let chunk = unsafe { chunk.bytes() };
                let fresh = chunk.get(skipped..).unwrap_or_default();
                skipped = skipped.saturating_sub(chunk.len());
                let wanted = size.saturating_sub(body.len()).min(fresh.len());
                body.extend_from_slice(fresh.get(..wanted).unwrap_or_default());
            }
        }
        if body.len() == size { Ok(body) } else { Err(REFUSED) }
    }

    fn attribute(&self, id: StreamId, path: &[&str]) -> Result<Option<Vec<u8>>, HostError> {
        let filter = self.stream(id)?.filter;
        let number = |attribute| {
            let mut number = 0;
            // SAFETY: the stream is open, and `number` is writable.
            let is_there = unsafe { abi::http_filter_get_attribute_int(filter, attribute, &mut number) };
            is_there.then(|| number.to_le_bytes().to_vec())
        };
        let (source, namespace) = (abi::ROUTE_METADATA, Buffer::of(ROUTE_METADATA));
        Ok(match path {
            ["upstream", "request_attempt_count"] => number(abi::UPSTREAM_REQUEST_ATTEMPT_COUNT),
            ["response", "flags"] => number(abi::RESPONSE_FLAGS),
            ["filter_state", key] => {
                // SAFETY: the stream is open, and `value` is writable.
                value_of(|value| unsafe { abi::http_get_filter_state_bytes(filter, Buffer::of(key), value) })
            }
            ["metadata", ..] => {
                let claims = self.attribute(id, &["filter_state", CLAIMS_STATE])?;
                claims.and_then(|claims| metadata_attribute(&claims, path))
            }
            ["request", "headers", name] => {
                let headers = self.headers(id, HeaderMap::Request)?;
                let lines: Vec<_> = headers.lines(name).collect();
                (!lines.is_empty()).then(|| lines.join(&b","[..]))
            }
            // The worker requests the whole value only to see whether it exists.
            ["xds", "route_metadata", "filter_metadata", _] => {
                // SAFETY: the stream is open.
                let keys = unsafe { abi::http_get_metadata_keys_count(filter, source, namespace) };
                (keys > 0).then(Vec::new)
            }
            ["xds", "route_metadata", "filter_metadata", _, "off"] => {
                let (key, mut is_off) = (Buffer::of(b"off"), false);
                // SAFETY: the stream is open, and `is_off` is writable.
                let is_there =
                    unsafe { abi::http_get_metadata_bool(filter, source, namespace, key, &mut is_off) };
                is_there.then(|| vec![u8::from(is_off)])
            }
            // SAFETY: the stream is open, and `value` is writable.
            ["xds", "route_metadata", "filter_metadata", _, key] => value_of(|value| unsafe {
                abi::http_get_metadata_string(filter, source, namespace, Buffer::of(key), value)
            }),
            _ => attribute_id(path).and_then(|attribute| {
                // SAFETY: the stream is open, and `value` is writable.
                value_of(|value| unsafe { abi::http_filter_get_attribute_string(filter, attribute, value) })
            }),
        })
    }

    fn offered(&self, id: StreamId) -> Option<Vec<u8>> {
        self.attribute(id, &["filter_state", &self.handover_state]).ok()?
    }

    fn set_header(
        &mut self,
        id: StreamId,
        map: HeaderMap,
        name: &str,
        value: &[u8],
    ) -> Result<(), HostError> {
        let (name, value) = (Buffer::of(name), Buffer::of(value));
        // SAFETY: the stream is open, and Envoy copies the header.
        taken(unsafe { abi::http_set_header(self.stream(id)?.filter, kind_of(map), name, value) })
    }

    fn remove_header(&mut self, id: StreamId, map: HeaderMap, name: &str) -> Result<(), HostError> {
        // Envoy fails if it has no header of that name, which is no error here.
        // SAFETY: the stream is open, and a null value means removal.
        unsafe {
            abi::http_set_header(self.stream(id)?.filter, kind_of(map), Buffer::of(name), Buffer::NONE)
        };
        Ok(())
    }

    fn replace_response_head(&mut self, id: StreamId, lines: &[u8]) -> Result<(), HostError> {
        let made = self.headers(id, HeaderMap::Response)?;
        let lines = HeaderBlock::parse(lines.to_vec()).map_err(|_| REFUSED)?;
        let (filter, kind) = (self.stream(id)?.filter, abi::RESPONSE_HEADERS);
        for (name, _) in made.iter() {
            // SAFETY: the stream is open, and the name is a copy of Envoy's.
            unsafe { abi::http_set_header(filter, kind, Buffer::of(name), Buffer::NONE) };
        }
        // SAFETY: the stream is open, and Envoy copies the header.
        let add = |line: Line| unsafe { abi::http_add_header(filter, kind, line.name, line.value) };
        taken(lines.iter().map(Line::of).all(add))
    }

    fn publish(&mut self, id: StreamId, name: &str, value: &str) -> Result<(), HostError> {
        // Envoy adds the same prefix to the Wasm module's filter state.
        let name = ["wasm.", name].concat();
        let (key, value) = (Buffer::of(&name), Buffer::of(value));
        // SAFETY: the stream is open, and Envoy copies both.
        taken(unsafe { abi::http_set_filter_state_bytes(self.stream(id)?.filter, key, value) })
    }

    fn offer(&mut self, id: StreamId, owner: &Owner) -> Result<(), HostError> {
        let Some(set_state) = self.set_state else { return Ok(()) };
        let (key, value) = (Buffer::of(&self.handover_state), Buffer::of(owner.bytes()));
        // SAFETY: the stream is open, and Envoy copies both.
        unsafe { set_state(self.stream(id)?.filter, key, value, abi::WHOLE_REQUEST, abi::NOT_SHARED) };
        Ok(())
    }

    fn reply(&mut self, stream: StreamId, reply: LocalReply) -> Result<(), HostError> {
        self.acts.push((Arc::clone(self.stream(stream)?), Act::Reply(reply)));
        Ok(())
    }

    fn resume(&mut self, stream: StreamId, held: Direction) -> Result<(), HostError> {
        self.acts.push((Arc::clone(self.stream(stream)?), Act::Resume(held)));
        Ok(())
    }

    fn count(&mut self, counter: Counter, many: u64) {
        self.metrics.change(self.metrics.ids.counter(counter), many);
    }

    fn count_by_rule(&mut self, index: usize) {
        self.metrics.change(self.metrics.ids.by_rule(index), 1);
    }

    fn shift(&mut self, gauge: Gauge, by: i64) {
        self.metrics.shift(gauge, by);
    }

    fn record(&mut self, histogram: Histogram, value: u64) {
        // Envoy stores samples per Envoy thread.
        if !self.is_elsewhere {
            self.metrics.change(self.metrics.ids.histogram(histogram), value);
        }
    }

    fn warn(&mut self, text: &str) {
        log::warn!("{text}");
    }
}

/// The process's monotonic clock, for all workers.
#[allow(clippy::disallowed_methods, reason = "this is where the core's time comes from")]
pub fn now() -> Timestamp {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Timestamp::from_millis(u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX))
}
