//! Envoy as the worker's [`Host`].

mod attributes;
mod callout;
mod grpc;
mod stream;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use idempotency::cas::MemoryCas;
use idempotency::clock::Timestamp;
use idempotency::config::SharedDataConfig;
use idempotency::http::headers::HeaderBlock;
use idempotency::metrics::{Counter, Gauge, Histogram};
use idempotency::record::Owner;
use idempotency::response::reply::LocalReply;
use idempotency::worker::host::{
    CalloutError, CalloutId, Direction, HeaderMap, Host, HostError, StreamId,
};
use idempotency_native_table::table::TableStore;
use idempotency_redis_client::{Outcome, Redis};
use rustc_hash::FxHashMap;

pub use self::callout::Callout;
pub use self::stream::{Stream, StreamAction};
use crate::abi::{self, Buffer, Config, Line, Scheduler, SetState};
use crate::answer::{Answer, Inbox, Response};
use crate::clock::{Pace, now};
use crate::metrics::Metrics;
use crate::task_queue::PendingTasks;

/// A call to Envoy failed. The ABI reports no reason.
const REFUSED: HostError = HostError(1);

/// One worker's interface to Envoy.
pub struct Envoy {
    pub metrics: Metrics,
    pace: Arc<Pace>,
    /// The open streams that have or may get an exchange. Ids are never reused.
    streams: FxHashMap<u64, Arc<Stream>>,
    last_stream: u64,
    /// Wakes this worker's thread. The scheduler belongs to one of the streams, and ends with that
    /// stream.
    scheduler: Option<(StreamId, Scheduler)>,
    /// A wake-up of the thread is pending.
    pub is_scheduled: bool,
    /// Replies and resumptions that wait until the lock is released: see `WorkerCell::enter`.
    pub actions: Vec<(Arc<Stream>, StreamAction)>,
    pub tasks: PendingTasks,
    /// Whether the worker is running on a non-Envoy thread.
    pub is_outside_envoy: bool,
    /// The per-configuration name of the filter state that carries a claim across an internal
    /// redirect.
    handover_state: String,
    set_state: Option<SetState>,
    redis: Option<Redis>,
    /// Receives this worker's Redis replies. It owns the worker, so it is set afterwards.
    pub inbox: Option<Weak<dyn Inbox>>,
    last_callout: u32,
    /// The callouts for the main thread, and its scheduler with this worker's number.
    callouts: VecDeque<Callout>,
    main_thread: Scheduler,
    /// A wake-up of the main thread is pending.
    is_main_scheduled: bool,
    number: u64,
    /// The answer that is being delivered.
    pub answer: RefCell<Response>,
}

impl Envoy {
    pub fn new(
        config: Config,
        number: u64,
        metrics: Metrics,
        pace: Arc<Pace>,
        redis: Option<Redis>,
    ) -> Self {
        Self {
            redis,
            inbox: None,
            last_callout: 0,
            callouts: VecDeque::new(),
            is_main_scheduled: false,
            main_thread: Scheduler::for_main_thread(config),
            number,
            answer: RefCell::default(),
            handover_state: format!("idempotency_handover_{config:?}"),
            // SAFETY: it has this signature in every release that has it, from 1.40 on.
            set_state: unsafe { abi::look_up("http_set_filter_state_value") },
            metrics,
            pace,
            streams: FxHashMap::default(),
            last_stream: 0,
            scheduler: None,
            is_scheduled: false,
            actions: Vec::new(),
            tasks: PendingTasks::default(),
            is_outside_envoy: false,
        }
    }

    /// Gives a stream its id, and adds it to the open streams.
    fn register_stream(&mut self, opened: &Arc<Stream>) {
        self.last_stream = self.last_stream.wrapping_add(1);
        opened.id.set(StreamId(self.last_stream));
        self.streams.insert(self.last_stream, Arc::clone(opened));
    }

    /// Removes a stream that has closed or lost its exchange.
    pub fn unregister_stream(&mut self, closed: &Stream) {
        closed.exchange.set(None);
        self.streams.remove(&closed.id.get().0);
        self.scheduler
            .take_if(|(stream, _)| *stream == closed.id.get());
    }

    /// Looks up an open stream. After a panic, the worker may pass stale ids.
    fn stream(&self, id: StreamId) -> Result<&Arc<Stream>, HostError> {
        self.streams.get(&id.0).ok_or(REFUSED)
    }

    /// Creates a scheduler from an open stream, if the worker has none. Each hook ends with this,
    /// so there is one as long as any stream is open. It prefers the newest stream, which is likely
    /// to stay longest.
    pub fn ensure_scheduler(&mut self) {
        if self.scheduler.is_some() {
            return;
        }

        // `values().next()` takes time in proportion to the capacity of the map, so it is the last
        // resort.
        let newest = self.streams.get(&self.last_stream);
        if let Some(stream) = newest.or_else(|| self.streams.values().next()) {
            self.scheduler = Some((stream.id.get(), Scheduler::for_filter(stream.filter)));
            self.is_scheduled = false;
        }
    }

    /// Schedules the tasks on the worker's thread. Returns `false` if no stream is open, in which
    /// case any thread may run them.
    pub fn schedule(&mut self) -> bool {
        let Some((_, scheduler)) = &self.scheduler else {
            return false;
        };

        if !std::mem::replace(&mut self.is_scheduled, true) {
            // The hook ignores the event's number.
            scheduler.post(0);
        }
        true
    }

    /// Schedules [`crate::plugin::Plugin::on_main_thread`].
    pub fn schedule_on_main(&mut self) {
        if !std::mem::replace(&mut self.is_main_scheduled, true) {
            self.main_thread.post(self.number);
        }
    }

    /// Hands up to `limit` callouts to the main thread, which has woken up. Schedules it again for
    /// the rest.
    pub fn take_callouts(&mut self, limit: usize) -> Vec<Callout> {
        let count = self.callouts.len().min(limit);
        let due = self.callouts.drain(..count).collect();

        self.is_main_scheduled = false;
        if !self.callouts.is_empty() {
            self.schedule_on_main();
        }

        due
    }

    const fn next_callout_id(&mut self) -> CalloutId {
        self.last_callout = self.last_callout.wrapping_add(1);
        CalloutId(self.last_callout)
    }
}

impl Host for Envoy {
    type SharedData = MemoryCas;
    type Table = TableStore;

    fn shared_data(&self) -> MemoryCas {
        static VALUES: LazyLock<MemoryCas> = LazyLock::new(MemoryCas::default);
        VALUES.clone()
    }

    fn open_table(
        &self,
        namespace: &str,
        settings: &SharedDataConfig,
    ) -> Result<TableStore, String> {
        Ok(TableStore::open(namespace, settings))
    }

    fn now(&self) -> Timestamp {
        now()
    }

    /// Miri has no wall clock unless it also gives up its virtual time, which keeps the slow tests
    /// within their timeouts.
    #[cfg(miri)]
    fn unix_seconds(&self) -> u64 {
        now().as_millis() / 1_000
    }

    fn random(&self, bytes: &mut [u8]) -> bool {
        getrandom::fill(bytes).is_ok()
    }

    fn set_tick(&mut self, period: Duration) -> bool {
        self.pace.set(period);
        true
    }

    fn wake(&mut self) {
        self.tasks.is_woken = true;
    }

    /// Queues an HTTP request for the main thread, which sends it.
    fn callout(
        &mut self,
        cluster: &str,
        lines: &[(&str, &str)],
        body: &[u8],
        timeout: Duration,
    ) -> Result<CalloutId, CalloutError> {
        let id = self.next_callout_id();
        self.callouts.push_back(Callout {
            id,
            cluster: cluster.to_owned(),
            lines: HeaderBlock::from_pairs(lines.iter().copied()),
            body: body.to_vec(),
            timeout,
        });

        self.schedule_on_main();
        Ok(id)
    }

    /// Takes the headers of the answer that `deliver_answer` has put in place. Like the body and
    /// the trailers, they can be taken once.
    fn answer_head(&self) -> Option<HeaderBlock> {
        self.answer.borrow_mut().head.take()
    }

    fn answer_body(&self, _size: usize) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.answer.borrow_mut().body))
    }

    fn answer_trailers(&self) -> Option<HeaderBlock> {
        self.answer.borrow_mut().trailers.take()
    }

    const HAS_REDIS_CLIENT: bool = true;

    /// Sends a command to the Redis thread, which delivers its outcome to this worker's inbox.
    fn command(
        &mut self,
        words: &[impl AsRef<[u8]>],
        timeout: Duration,
    ) -> Result<CalloutId, CalloutError> {
        let id = self.next_callout_id();
        let redis = self.redis.as_ref().ok_or(CalloutError::Unreachable)?;

        let inbox = self.inbox.clone();
        let on_outcome = move |outcome| {
            if let Some(inbox) = inbox.and_then(|inbox| inbox.upgrade()) {
                inbox.deliver(id, answer_of(outcome));
            }
        };
        redis.send(words, timeout, Box::new(on_outcome));

        Ok(id)
    }

    fn shard_of(&self, slot: u16) -> usize {
        self.redis.as_ref().map_or(0, |redis| redis.shard_of(slot))
    }

    fn header(&self, id: StreamId, map: HeaderMap, name: &str) -> Option<Vec<u8>> {
        self.stream(id).ok()?.header(header_type_of(map), name)
    }

    fn headers(&self, id: StreamId, map: HeaderMap) -> Result<HeaderBlock, HostError> {
        let filter = self.stream(id)?.filter;
        let kind = header_type_of(map);

        // SAFETY: the stream is open.
        let count = unsafe { abi::http_get_headers_size(filter, kind) };
        let empty = Line {
            name: Buffer::NONE,
            value: Buffer::NONE,
        };
        let mut lines = vec![empty; count];
        // SAFETY: `lines` has one slot per header.
        check_call(unsafe { abi::http_get_headers(filter, kind, lines.as_mut_ptr()) })?;

        // SAFETY: Envoy filled them in just now.
        let pairs = lines
            .into_iter()
            .map(|line| unsafe { (line.name.bytes(), line.value.bytes()) });
        Ok(HeaderBlock::from_pairs(pairs))
    }

    /// Copies `size` bytes of a body, from the offset `start` on, out of Envoy's chunks. Fails if
    /// there are fewer.
    fn body(
        &self,
        id: StreamId,
        direction: Direction,
        start: usize,
        size: usize,
    ) -> Result<Vec<u8>, HostError> {
        let stream = self.stream(id)?;
        let filter = stream.filter;
        let mut bytes_to_skip = start;
        let mut body = Vec::with_capacity(size);

        for kind in stream.body_parts(direction) {
            // SAFETY: the stream is open.
            let count = unsafe { abi::http_get_body_chunks_size(filter, kind) };
            let mut chunks = vec![Buffer::NONE; count];
            // SAFETY: `chunks` has one slot per chunk.
            let is_there = unsafe { abi::http_get_body_chunks(filter, kind, chunks.as_mut_ptr()) };
            if !is_there {
                continue;
            }

            for chunk in chunks {
                // SAFETY: Envoy filled it in just now.
                let chunk = unsafe { chunk.bytes() };
                let rest = chunk.get(bytes_to_skip..).unwrap_or_default();
                bytes_to_skip = bytes_to_skip.saturating_sub(chunk.len());
                let wanted_bytes = size.saturating_sub(body.len()).min(rest.len());
                body.extend_from_slice(rest.get(..wanted_bytes).unwrap_or_default());
            }
        }

        if body.len() == size {
            Ok(body)
        } else {
            Err(REFUSED)
        }
    }

    fn attribute(&self, id: StreamId, path: &[&str]) -> Result<Option<Vec<u8>>, HostError> {
        self.read_attribute(id, path)
    }

    /// Reads the owner that `offer` stored before an internal redirect.
    fn offered(&self, id: StreamId) -> Option<Vec<u8>> {
        self.attribute(id, &["filter_state", &self.handover_state])
            .ok()?
    }

    const REROUTES_ON_CHANGE: bool = false;

    fn set_header(
        &mut self,
        id: StreamId,
        map: HeaderMap,
        name: &str,
        value: &[u8],
    ) -> Result<(), HostError> {
        let filter = self.stream(id)?.filter;
        let name = Buffer::from_bytes(name);
        let value = Buffer::from_bytes(value);

        // SAFETY: the stream is open, and Envoy copies the header.
        check_call(unsafe { abi::http_set_header(filter, header_type_of(map), name, value) })
    }

    fn remove_header(&mut self, id: StreamId, map: HeaderMap, name: &str) -> Result<(), HostError> {
        let filter = self.stream(id)?.filter;

        // Envoy fails if it has no header of that name, which is no error here.
        // SAFETY: the stream is open, and a null value means removal.
        unsafe {
            abi::http_set_header(
                filter,
                header_type_of(map),
                Buffer::from_bytes(name),
                Buffer::NONE,
            )
        };
        Ok(())
    }

    /// Removes all headers of the response, and adds those that `lines` encodes.
    fn replace_response_head(&mut self, id: StreamId, lines: &[u8]) -> Result<(), HostError> {
        let old_lines = self.headers(id, HeaderMap::Response)?;
        let new_lines = HeaderBlock::parse(lines.to_vec()).map_err(|_| REFUSED)?;
        let filter = self.stream(id)?.filter;
        let kind = abi::RESPONSE_HEADERS;

        for (name, _) in old_lines.iter() {
            // SAFETY: the stream is open, and the name is a copy of Envoy's.
            unsafe { abi::http_set_header(filter, kind, Buffer::from_bytes(name), Buffer::NONE) };
        }

        for line in new_lines.iter().map(Line::from_pair) {
            // SAFETY: the stream is open, and Envoy copies the header.
            check_call(unsafe { abi::http_add_header(filter, kind, line.name, line.value) })?;
        }

        Ok(())
    }

    /// Sets a filter state, which access logs and other filters can read.
    fn publish(&mut self, id: StreamId, name: &str, value: &str) -> Result<(), HostError> {
        let filter = self.stream(id)?.filter;
        // Envoy adds the same prefix to the Wasm module's filter state.
        let name = ["wasm.", name].concat();
        let key = Buffer::from_bytes(&name);
        let value = Buffer::from_bytes(value);

        // SAFETY: the stream is open, and Envoy copies both.
        check_call(unsafe { abi::http_set_filter_state_bytes(filter, key, value) })
    }

    /// Stores the claim's owner in a filter state that survives an internal redirect. Does nothing
    /// before Envoy 1.40, which lacks the call.
    fn offer(&mut self, id: StreamId, owner: &Owner) -> Result<(), HostError> {
        let Some(set_state) = self.set_state else {
            return Ok(());
        };

        let filter = self.stream(id)?.filter;
        let key = Buffer::from_bytes(&self.handover_state);
        let value = Buffer::from_bytes(owner.bytes());

        // SAFETY: the stream is open, and Envoy copies both.
        unsafe { set_state(filter, key, value, abi::WHOLE_REQUEST, abi::NOT_SHARED) };
        Ok(())
    }

    const SENDS_WHOLE_REPLIES: bool = true;

    fn reply(&mut self, stream: StreamId, reply: LocalReply) -> Result<(), HostError> {
        let stream = Arc::clone(self.stream(stream)?);
        self.actions.push((stream, StreamAction::Reply(reply)));
        Ok(())
    }

    fn resume(&mut self, stream: StreamId, held: Direction) -> Result<(), HostError> {
        let stream = Arc::clone(self.stream(stream)?);
        self.actions.push((stream, StreamAction::Resume(held)));
        Ok(())
    }

    fn count(&mut self, counter: Counter, amount: u64) {
        self.metrics
            .add_or_record(self.metrics.ids.counter(counter), amount);
    }

    fn count_by_rule(&mut self, index: usize) {
        self.metrics
            .add_or_record(self.metrics.ids.by_rule(index), 1);
    }

    fn set_gauge(&mut self, gauge: Gauge, value: u64) {
        self.metrics.set_gauge(gauge, value);
    }

    fn shift(&mut self, gauge: Gauge, by: i64) {
        self.metrics.shift(gauge, by);
    }

    fn record(&mut self, histogram: Histogram, value: u64) {
        // Envoy stores samples per Envoy thread.
        if !self.is_outside_envoy {
            self.metrics
                .add_or_record(self.metrics.ids.histogram(histogram), value);
        }
    }

    fn warn(&mut self, text: &str) {
        log::warn!("{text}");
    }
}

fn answer_of(outcome: Outcome) -> Answer {
    match outcome {
        Outcome::Reply(body) => Answer::Given(Response::from_redis(body)),
        Outcome::Missing => Answer::Missing,
        Outcome::Unsent => Answer::Unsent(CalloutError::Unreachable),
    }
}

const fn header_type_of(map: HeaderMap) -> u32 {
    match map {
        HeaderMap::Request => abi::REQUEST_HEADERS,
        HeaderMap::RequestTrailers => abi::REQUEST_TRAILERS,
        HeaderMap::Response => abi::RESPONSE_HEADERS,
        HeaderMap::ResponseTrailers => abi::RESPONSE_TRAILERS,
    }
}

/// Copies an optional value from an Envoy getter.
fn copy_from_getter(get: impl FnOnce(&mut Buffer) -> bool) -> Option<Vec<u8>> {
    let mut value = Buffer::NONE;
    if !get(&mut value) || !value.is_some() {
        return None;
    }

    // SAFETY: Envoy filled it in just now.
    Some(unsafe { value.bytes() }.to_vec())
}

const fn check_call(has_succeeded: bool) -> Result<(), HostError> {
    if has_succeeded { Ok(()) } else { Err(REFUSED) }
}
