//! Simulates one Envoy worker with the filter on a virtual clock. Any misuse of Envoy's API fails
//! the test.
//!
//! A test sends requests, whole ([`Proxy::post`]) or in pieces ([`Proxy::begin`]), answers for the
//! upstream ([`Proxy::respond`]), lets clients leave and time pass, and looks at what reached the
//! upstream ([`Proxy::executions`]) and the clients ([`Proxy::received`]).
//! `allow_on_headers_stop_iteration` is on, unless the filter has a body reader ([`Chain`]).

mod host;
mod iteration;
mod local_reply;
mod memory;
mod messages;
mod reader;
mod shortcuts;
mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::{self, Config};
use idempotency::http::headers::HeaderBlock;
use idempotency::metrics::{Counter, Gauge};
use idempotency::record::Owner;
use idempotency::request::key::StoreKey;
use idempotency::store::Table;
use idempotency::store::redis::{self, Operation};
use idempotency::worker::host::{AnswerSize, CalloutId, Direction, PipeId, StreamId};
use idempotency::worker::{self, ExchangeId, Ticket, Worker};

pub use self::host::{Call, Callout, FakeHost};
pub use self::memory::Memory;
pub use self::messages::{Answer, Message, Request, grpc_frame};
use self::messages::{Piece, block};
pub use self::reader::Chain;
use self::stream::Stream;
use crate::fake_cas::FakeCas;

/// The status with which Envoy reports a stream that broke.
const GRPC_UNAVAILABLE: u32 = 14;

/// One Envoy worker with the filter. Dropping it without [`Self::end`] simulates a crash.
pub struct Proxy {
    pub worker: Worker<FakeHost>,
    pub memory: Memory,
    config: Config,
    last_stream: u64,
    /// Streams whose request went on to the upstream, in that order. Detached ones are
    /// [`FakeHost::callouts`].
    pub executions: Vec<StreamId>,
    /// The requests that the upstream received.
    pub forwarded: BTreeMap<StreamId, Message>,
    /// The responses that clients received.
    pub received: BTreeMap<StreamId, Message>,
    /// Remote store operations for the test to apply.
    requests: Option<VecDeque<worker::Request>>,
    /// Unanswered operations.
    out: BTreeMap<Ticket, (StoreKey, Owner)>,
}

impl Proxy {
    /// # Panics
    /// When the configuration is refused.
    pub fn new(memory: &Memory, configuration: &serde_json::Value) -> Self {
        Self::open(
            memory,
            &config::load(configuration.to_string().as_bytes()).unwrap(),
            false,
        )
    }

    /// Uses a remote store that the test drives through [`Self::next_request`].
    pub fn with_remote_store(memory: &Memory, configuration: &serde_json::Value) -> Self {
        Self::open(
            memory,
            &config::load(configuration.to_string().as_bytes()).unwrap(),
            true,
        )
    }

    pub fn open(memory: &Memory, config: &Config, is_store_elsewhere: bool) -> Self {
        let host = FakeHost::new(memory, Chain::from_config(config));
        Self {
            worker: if is_store_elsewhere {
                Worker::with_remote_store(host, config.clone(), "elsewhere").unwrap()
            } else {
                Worker::open(host, config.clone(), "test").unwrap()
            },
            memory: memory.clone(),
            config: config.clone(),
            last_stream: 0,
            executions: Vec::new(),
            forwarded: BTreeMap::new(),
            received: BTreeMap::new(),
            requests: is_store_elsewhere.then(VecDeque::new),
            out: BTreeMap::new(),
        }
    }

    /// Creates another worker with the same process and configuration.
    pub fn another(&self) -> Self {
        Self::open(&self.memory, &self.config, self.requests.is_some())
    }

    pub fn host(&mut self) -> &mut FakeHost {
        self.worker.host()
    }

    /// This worker's handle on the shared data: its faults hit this worker only.
    pub fn shared_data(&mut self) -> &FakeCas {
        &self.worker.host().shared_data
    }

    pub fn count(&mut self, counter: Counter) -> u64 {
        self.host().counters.get(&counter).copied().unwrap_or(0)
    }

    pub fn gauge(&mut self, gauge: Gauge) -> i64 {
        self.host().gauges.get(&gauge).copied().unwrap_or(0)
    }

    /// The worker's line in the access log.
    pub fn log(&mut self, id: StreamId) -> &str {
        &self.host().logs[&id]
    }

    /// Sends a whole `POST /pay` of alice.
    pub fn post(&mut self, key: &str, body: impl AsRef<[u8]>) -> StreamId {
        self.send(&Request::post(key, body))
    }

    /// Host calls of this worker so far, and how many of them returned bytes.
    pub fn host_calls(&mut self) -> [usize; 2] {
        let host = self.worker.host();
        let [calls, returned] = host.calls.get();
        [
            calls + host.shared_data.steps(),
            returned + host.shared_data.values(),
        ]
    }

    /// Sends a whole request.
    pub fn send(&mut self, request: &Request) -> StreamId {
        let id = self.begin_with(request, request.body.is_empty());
        if !request.body.is_empty() {
            self.request_body(id, &request.body, true);
        }
        id
    }

    /// Sends the head of a request; more of it follows.
    pub fn begin(&mut self, request: &Request) -> StreamId {
        self.begin_with(request, false)
    }

    fn begin_with(&mut self, request: &Request, end: bool) -> StreamId {
        self.last_stream += 1;
        let id = StreamId(self.last_stream);
        let stream = Stream {
            origin: request.clone(),
            attributes: request.attributes.clone(),
            ..Stream::default()
        };
        self.host().streams.insert(id, stream);
        let size = request
            .lines
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        self.host().stream_mut(id).count_received(size);
        let lines =
            HeaderBlock::from_pairs(request.lines.iter().map(|(name, value)| (name, value)));
        self.receive_request(id, Piece::Head(lines), end);
        id
    }

    /// Sends a part of the body. Envoy drops it where the client has its answer already.
    pub fn request_body(&mut self, id: StreamId, bytes: impl AsRef<[u8]>, end: bool) {
        if self.is_open(id) {
            self.host()
                .stream_mut(id)
                .count_received(bytes.as_ref().len());
            self.receive_request(id, Piece::Body(bytes.as_ref()), end);
        }
    }

    /// Sends trailers, which end the request.
    pub fn request_trailers(&mut self, id: StreamId, lines: &[(&str, &str)]) {
        if self.is_open(id) {
            self.receive_request(id, Piece::Trailers(block(lines)), true);
        }
    }

    /// Returns an open stream's exchange id, or `None` if no rule covers it.
    pub fn exchange(&mut self, id: StreamId) -> Option<ExchangeId> {
        self.host().stream_mut(id).exchange
    }

    pub fn is_open(&mut self, id: StreamId) -> bool {
        self.host().streams.contains_key(&id)
    }

    /// The upstream answers with a whole response.
    pub fn respond(&mut self, id: StreamId, status: u16, body: impl AsRef<[u8]>) {
        self.respond_with(id, status, &[], body);
    }

    pub fn respond_with(
        &mut self,
        id: StreamId,
        status: u16,
        lines: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) {
        let body = body.as_ref();
        self.response_head(id, status, lines, body.is_empty());
        if !body.is_empty() {
            self.response_body(id, body, true);
        }
    }

    /// The upstream begins to answer, at its first attempt.
    pub fn response_head(&mut self, id: StreamId, status: u16, lines: &[(&str, &str)], end: bool) {
        assert!(
            self.executions.contains(&id),
            "nothing was sent to the upstream"
        );
        self.begin_response(id, ("via_upstream", Some(1)), status, lines, end);
        self.settle();
    }

    /// Sends a response without a body. `made` holds `response.code_details` and the upstream
    /// attempt count, which identify its source.
    pub fn respond_as(&mut self, id: StreamId, made: (&str, Option<u64>), status: u16) {
        self.begin_response(id, made, status, &[], true);
        self.settle();
    }

    /// Sends an Envoy local reply with a body.
    pub fn respond_locally(
        &mut self,
        id: StreamId,
        made: (&str, Option<u64>),
        status: u16,
        body: impl AsRef<[u8]>,
    ) {
        self.begin_response(id, made, status, &[], false);
        self.response_body(id, body, true);
    }

    /// Delivers a response's head of any source, with these lines.
    pub fn begin_response(
        &mut self,
        id: StreamId,
        (code_details, attempts): (&str, Option<u64>),
        status: u16,
        lines: &[(&str, &str)],
        end: bool,
    ) {
        let stream = self.host().stream_mut(id);
        stream.is_answered = true;
        stream
            .attributes
            .insert("response/code_details".to_owned(), code_details.into());
        if let Some(attempts) = attempts {
            let attempts = attempts.to_le_bytes().to_vec();
            stream
                .attributes
                .insert("upstream/request_attempt_count".to_owned(), attempts);
        }
        let head = block(&[&[(":status", status.to_string().as_str())], lines].concat());
        self.receive_response_head(id, head, end);
    }

    pub fn response_body(&mut self, id: StreamId, bytes: impl AsRef<[u8]>, end: bool) {
        self.receive(id, Direction::Response, Piece::Body(bytes.as_ref()), end);
    }

    /// Trailers end the response.
    pub fn response_trailers(&mut self, id: StreamId, lines: &[(&str, &str)]) {
        self.receive(id, Direction::Response, Piece::Trailers(block(lines)), true);
    }

    /// The client closes its connection.
    pub fn disconnect(&mut self, id: StreamId) {
        self.cut(id, "downstream_remote_disconnect", 1 << 14);
    }

    /// The stream ends before its response does, with `response.code_details` and `response.flags`.
    pub fn cut(&mut self, id: StreamId, code_details: &str, flags: u64) {
        self.cut_off(id, code_details, flags);
    }

    /// Returns the request with the filter's state for its next pass.
    fn cut_off(&mut self, id: StreamId, code_details: &str, flags: u64) -> Request {
        let attributes = &mut self.host().stream_mut(id).attributes;
        attributes.insert("response/code_details".to_owned(), code_details.into());
        attributes.insert("response/flags".to_owned(), flags.to_le_bytes().to_vec());
        let request = self.close(id);
        self.settle();
        request
    }

    /// Simulates an internal redirect, which closes the stream without a response. Returns the
    /// request for the next pass.
    pub fn redirect(&mut self, id: StreamId) -> Request {
        self.cut_off(id, "internal_redirect", 0)
    }

    /// Advances time, firing ticks and callout timeouts.
    pub fn pass(&mut self, time: Duration) {
        let end = self.memory.now().after(time);
        loop {
            let host = self.worker.host();
            let tick = host.tick.map(|(_, due)| due);
            let callout = host
                .callouts
                .iter()
                .min_by_key(|callout| callout.until)
                .cloned();
            let due = tick
                .into_iter()
                .chain(callout.as_ref().map(|callout| callout.until))
                .min();
            let Some(due) = due.filter(|due| *due <= end) else {
                break;
            };
            self.memory.now.set(due.max(self.memory.now()));
            match callout {
                Some(callout) if callout.until == due => self.end_callout(callout.id, None),
                Some(_) | None => self.tick(),
            }
        }
        self.memory.now.set(end);
    }

    /// Calls the worker's tick, and starts its timer again.
    fn tick(&mut self) {
        self.worker.on_tick();
        let host = self.worker.host();
        host.tick = host
            .tick
            .map(|(period, _)| (period, host.memory.now().after(period)));
        self.settle();
    }

    /// Answers the oldest callout.
    pub fn answer_callout(&mut self, lines: &[(&str, &str)], body: impl AsRef<[u8]>) {
        let id = self.host().callouts.first().expect("a callout is out").id;
        self.end_callout(id, Some(Answer::new(lines, body)));
    }

    /// A callout is answered, or fails.
    pub fn end_callout(&mut self, id: CalloutId, answer: Option<Answer>) {
        let host = self.worker.host();
        let at = host
            .callouts
            .iter()
            .position(|callout| callout.id == id)
            .expect("a callout that is out");
        host.callouts.remove(at);
        let size = answer.as_ref().map_or(
            AnswerSize {
                lines: 0,
                body: 0,
                trailers: 0,
            },
            |answer| AnswerSize {
                lines: answer.lines.len(),
                body: answer.body.len(),
                trailers: answer.trailers.len(),
            },
        );
        host.answer = answer;
        self.worker.on_callout(id, size);
        self.host().answer = None;
        self.settle();
    }

    /// Bytes arrive on a pipe.
    pub fn receive_from(&mut self, pipe: PipeId, bytes: &[u8]) {
        (self.host().arrived, self.host().delivers) = (bytes.to_vec(), Some(pipe));
        self.worker.on_pipe_data(pipe, bytes.len());
        (self.host().arrived, self.host().delivers) = (Vec::new(), None);
        self.settle();
    }

    /// A pipe ends, with what was sent on it.
    pub fn end_pipe(&mut self, pipe: PipeId) {
        self.host()
            .pipes
            .get_mut(&pipe)
            .expect("a pipe that is open")
            .has_ended = true;
        self.worker.on_pipe_end(pipe, GRPC_UNAVAILABLE);
        assert!(
            !self.host().pipes.contains_key(&pipe),
            "Envoy keeps an entry for a pipe that nobody closes"
        );
        self.settle();
    }

    /// Takes the next remote store operation.
    pub fn next_request(&mut self) -> Option<worker::Request> {
        self.requests
            .as_mut()
            .expect("the store is elsewhere")
            .pop_front()
    }

    /// Delivers a remote store reply, possibly a duplicate.
    pub fn answer(&mut self, ticket: Ticket, answer: redis::Answer) {
        self.out.remove(&ticket);
        self.worker.on_store_answer(ticket, answer);
        self.settle();
    }

    /// Carries the next operation out on `store`, and answers it.
    pub fn answer_from(&mut self, store: &mut impl Table) {
        let request = self.next_request().expect("an operation waits");
        let answer = carry_out(store, &request.operation, self.memory.now());
        self.answer(request.ticket, answer);
    }

    /// The configuration is replaced, and its last stream has closed. Envoy cancels its callouts.
    pub fn end(&mut self) {
        let host = self.worker.host();
        assert!(
            host.streams.is_empty(),
            "a worker ends after its last stream"
        );
        host.has_ended = true;
        host.tick = None;
        self.worker.on_end();
        let host = self.worker.host();
        host.callouts.clear();
        assert!(host.pipes.is_empty(), "a pipe that nobody reads stays open");
    }

    fn take_requests(&mut self) {
        let Some(requests) = &mut self.requests else {
            return;
        };
        while let Some(request) = self.worker.next_request() {
            let claim = (*request.operation.store_key(), *request.operation.owner());
            let is_out = self.out.values().any(|other| *other == claim);
            assert!(
                !is_out,
                "{:?} while another operation of its claim is out",
                request.operation
            );
            self.out.insert(request.ticket, claim);
            requests.push_back(request);
        }
    }
}

/// Applies an operation to `store`.
pub fn carry_out(store: &mut impl Table, operation: &Operation, now: Timestamp) -> redis::Answer {
    match operation {
        Operation::Claim(claim) => redis::Answer::Claim(store.claim(claim, now)),
        Operation::Write(claim_ref, write) => {
            redis::Answer::Write(store.write(claim_ref, write, now))
        }
        Operation::Mark(write, _) => store.write_mark(write, now).map_or_else(
            |error| redis::Answer::Write(Err(error)),
            redis::Answer::Mark,
        ),
        Operation::LookUp(key, _) => store.look_up(key, now).map_or_else(
            |error| redis::Answer::Write(Err(error)),
            redis::Answer::LookUp,
        ),
        // These workers have one name for their store, so they probe with new owners only.
        Operation::Probe(..) => redis::Answer::Write(Ok(idempotency::store::WriteReply::Stale)),
    }
}
