//! A fake host that imitates Envoy, and fails the test where Envoy would trap, hang or lose data.
//!
//! [`FakeHost`] is what the worker calls. If the worker resumes a request that it doesn't hold, for
//! example, the test panics. If a test puts [`Call::Body`] into [`FakeHost::refused`], each read of
//! a body returns an error. The rules for bodies, callouts and headers have a file each.

mod bodies;
mod callouts;
mod headers;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::SharedDataConfig;
use idempotency::http::headers::HeaderBlock;
use idempotency::metrics::{Counter, Gauge, Histogram};
use idempotency::record::Owner;
use idempotency::response::reply::LocalReply;
use idempotency::store::embedded::SharedDataStore;
use idempotency::worker::body_reader::STATE;
use idempotency::worker::host::{
    CalloutError, CalloutId, Direction, HeaderMap, Host, HostError, LOG_LINE, PipeId, PipeTarget,
    StreamId, open_shared_table,
};

pub use self::callouts::Callout;
use self::callouts::Pipe;
use self::headers::{assert_fits, without};
use super::reader::{Chain, REPORT_QUEUE};
use super::stream::{LOSES_DATA, Stream};
use super::{Answer, Memory};
use crate::fake_cas::FakeCas;

const BAD_ARGUMENT: HostError = HostError(2);
/// Envoy runs the replies and resumes of a callback recursively, and V8's stack overflows beyond
/// this.
const MAX_ACTIONS: usize = 300;

/// A kind of host call that a test can make fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Random,
    SetTick,
    Wake,
    Callout(CalloutError),
    /// Reading the body of a callout's answer.
    AnswerBody,
    /// Reading a whole header map. Single headers remain readable.
    Headers,
    Body,
    Attribute,
    /// Changing headers.
    Change,
    ReplaceBody,
    AddTrailers,
}

/// The proxy's side of one worker.
#[derive(Default)]
pub struct FakeHost {
    pub(super) memory: Memory,
    /// This worker's handle on the shared data, with faults of its own.
    pub(super) shared_data: FakeCas,
    pub(super) streams: BTreeMap<StreamId, Stream>,
    /// The stream whose callback runs.
    pub(super) callback: Option<StreamId>,
    /// The tick period and the next tick.
    pub(super) tick: Option<(Duration, Timestamp)>,
    pub(super) is_woken: bool,
    pub chain: Chain,
    /// The reports of the reader that the worker has not taken.
    pub reports: VecDeque<Vec<u8>>,
    /// Envoy calls the worker once for each report.
    pub(super) report_callbacks: usize,
    /// The replies and resumes of the current callback.
    pub(super) actions: usize,
    pub(super) has_ended: bool,
    /// The answer that is being delivered; none where the callout failed.
    pub(super) answer: Option<Answer>,
    /// Pending callouts, oldest first.
    pub callouts: Vec<Callout>,
    pub callouts_sent: u32,
    /// Those of the callouts that were probes of a service.
    pub probes_sent: u32,
    pub pipes: BTreeMap<PipeId, Pipe>,
    /// The bytes that a pipe delivers.
    pub(super) arrived: Vec<u8>,
    pub(super) delivers: Option<PipeId>,
    pub refused: Vec<Call>,
    /// Whether only requests find a host, and probes don't, as in an `ORIGINAL_DST` cluster.
    pub has_no_host_for_probes: bool,
    /// The time of day at the zero of the monotonic clock, in seconds.
    pub unix_offset: u64,
    /// The number of stream reads.
    pub reads: Cell<u32>,
    pub counters: BTreeMap<Counter, u64>,
    pub gauges: BTreeMap<Gauge, i64>,
    pub warnings: Vec<String>,
    /// The worker's line in the access log, for each stream.
    pub logs: BTreeMap<StreamId, String>,
    /// The log fields stored as separate filter states.
    pub log_fields: BTreeMap<(StreamId, String), String>,
    /// Host calls beside those to the shared data, and how many of them returned bytes.
    pub(super) calls: Cell<[usize; 2]>,
}

impl FakeHost {
    pub(super) fn new(memory: &Memory, chain: Chain) -> Self {
        Self {
            chain,
            memory: memory.clone(),
            shared_data: memory.shared_data.another_worker(),
            ..Self::default()
        }
    }

    /// Counts a host call. Returning bytes also makes Envoy call the module's allocator.
    fn note(&self, returns: bool) {
        let [calls, returned] = self.calls.get();
        self.calls.set([calls + 1, returned + usize::from(returns)]);
    }

    pub(super) fn permit(&self, call: Call) -> Result<(), HostError> {
        if self.refused.contains(&call) {
            Err(BAD_ARGUMENT)
        } else {
            Ok(())
        }
    }

    fn stream(&self, id: StreamId) -> &Stream {
        self.reads.set(self.reads.get() + 1);
        self.streams
            .get(&id)
            .unwrap_or_else(|| panic!("a call for {id:?}, which has closed"))
    }

    pub(super) fn stream_mut(&mut self, id: StreamId) -> &mut Stream {
        self.streams
            .get_mut(&id)
            .unwrap_or_else(|| panic!("a call for {id:?}, which has closed"))
    }

    /// Returns a stream for the worker to modify.
    fn act_on(&mut self, id: StreamId) -> &mut Stream {
        let stream = self.stream_mut(id);
        assert!(!stream.is_closing, "an action on {id:?}, which is closing");
        stream
    }

    fn count_action(&mut self) {
        self.actions += 1;
        assert!(
            self.actions <= MAX_ACTIONS,
            "Maximum call stack size exceeded"
        );
    }

    /// Returns the next stream half to resume after a callback.
    pub(super) fn next_resumed(&mut self) -> Option<(StreamId, Direction)> {
        self.streams.iter().find_map(|(id, stream)| {
            let request = stream.request.is_resumed.then_some(Direction::Request);
            Some((
                *id,
                request.or(stream.response.is_resumed.then_some(Direction::Response))?,
            ))
        })
    }

    fn delivered(&self) -> &Answer {
        self.answer
            .as_ref()
            .expect("an answer can be read in the callback of a callout that has one")
    }
}

impl Host for FakeHost {
    type SharedData = FakeCas;
    type Table = SharedDataStore<FakeCas>;

    fn shared_data(&self) -> FakeCas {
        self.shared_data.clone()
    }

    fn open_table(
        &self,
        namespace: &str,
        settings: &SharedDataConfig,
    ) -> Result<Self::Table, String> {
        open_shared_table(self, namespace, settings)
    }

    fn unix_seconds(&self) -> u64 {
        self.unix_offset + self.now().as_millis() / 1000
    }

    fn now(&self) -> Timestamp {
        self.note(false);
        self.memory.now()
    }

    fn random(&self, bytes: &mut [u8]) -> bool {
        self.note(false);
        self.memory.fill_with_new(bytes);
        self.permit(Call::Random).is_ok()
    }

    /// Every variable is set, each to a distinct key.
    fn variable(&self, name: &str) -> Option<String> {
        Some(format!("{:0>64}", hex::encode(name)))
    }

    fn set_tick(&mut self, period: Duration) -> bool {
        self.note(false);
        if self.permit(Call::SetTick).is_err() {
            return false;
        }
        assert!(
            period >= Duration::from_millis(1),
            "a period of {period:?} ends the ticks"
        );
        self.tick = Some((period, self.now().after(period)));
        true
    }

    fn wake(&mut self) {
        self.note(false);
        self.is_woken |= self.permit(Call::Wake).is_ok();
    }

    fn report_queue(&self) -> Option<u32> {
        Some(REPORT_QUEUE)
    }

    fn next_report(&mut self) -> Option<Vec<u8>> {
        self.note(!self.reports.is_empty());
        self.reports.pop_front()
    }

    fn callout(
        &mut self,
        cluster: &str,
        lines: &[(&str, &str)],
        body: &[u8],
        timeout: Duration,
    ) -> Result<CalloutId, CalloutError> {
        self.start_callout(cluster, lines, body, timeout)
    }

    fn answer_head(&self) -> Option<HeaderBlock> {
        Some(self.delivered().lines.clone())
    }

    fn answer_body(&self, size: usize) -> Option<Vec<u8>> {
        let body = &self.delivered().body;
        self.permit(Call::AnswerBody)
            .ok()
            .map(|()| body[..size].to_vec())
    }

    fn answer_trailers(&self) -> Option<HeaderBlock> {
        Some(self.delivered().trailers.clone())
    }

    fn open_pipe(&mut self, target: &PipeTarget) -> Result<PipeId, CalloutError> {
        self.start_pipe(target)
    }

    fn write_pipe(&mut self, pipe: PipeId, bytes: &[u8]) {
        self.send_on_pipe(pipe, bytes)
    }

    fn pipe_data(&self, size: usize) -> Option<Vec<u8>> {
        self.note(true);
        self.permit(Call::AnswerBody)
            .ok()
            .map(|()| self.arrived[..size].to_vec())
    }

    fn close_pipe(&mut self, pipe: PipeId) {
        self.pipes.remove(&pipe).expect("a pipe that is not closed");
    }

    fn header(&self, stream: StreamId, map: HeaderMap, name: &str) -> Option<Vec<u8>> {
        let value = self.stream(stream).lines(map).first(name);
        self.note(value.is_some());
        value.map(<[u8]>::to_vec)
    }

    fn headers(&self, stream: StreamId, map: HeaderMap) -> Result<HeaderBlock, HostError> {
        self.note(true);
        let lines = self.stream(stream).lines(map);
        self.permit(Call::Headers).map(|()| lines.clone())
    }

    fn body(
        &self,
        id: StreamId,
        of: Direction,
        start: usize,
        size: usize,
    ) -> Result<Vec<u8>, HostError> {
        self.read_body(id, of, start, size)
    }

    fn attribute(&self, stream: StreamId, path: &[&str]) -> Result<Option<Vec<u8>>, HostError> {
        let value = self.stream(stream).attributes.get(&path.join("/"));
        self.note(value.is_some());
        self.permit(Call::Attribute).map(|()| value.cloned())
    }

    fn offered(&self, stream: StreamId) -> Option<Vec<u8>> {
        self.stream(stream).origin.offered.clone()
    }

    fn set_header(
        &mut self,
        stream: StreamId,
        map: HeaderMap,
        name: &str,
        value: &[u8],
    ) -> Result<(), HostError> {
        self.note(false);
        self.change(stream, map, |lines| {
            HeaderBlock::from_pairs(
                without(lines, name)
                    .into_iter()
                    .chain([(name.as_bytes(), value)]),
            )
        })
    }

    fn remove_header(
        &mut self,
        stream: StreamId,
        map: HeaderMap,
        name: &str,
    ) -> Result<(), HostError> {
        self.note(false);
        self.change(stream, map, |lines| {
            HeaderBlock::from_pairs(without(lines, name))
        })
    }

    fn replace_response_head(&mut self, stream: StreamId, lines: &[u8]) -> Result<(), HostError> {
        self.note(false);
        let lines = HeaderBlock::parse(lines.to_vec()).expect("serialized lines");
        assert_fits(&lines);
        assert!(
            lines.first(":status").is_some(),
            "a response without a status"
        );
        self.change(stream, HeaderMap::Response, |_| lines)
    }

    fn publish(&mut self, stream: StreamId, name: &str, value: &str) -> Result<(), HostError> {
        self.note(false);
        self.stream_mut(stream);
        if name == LOG_LINE {
            self.logs.insert(stream, value.to_owned());
        } else if name == STATE {
            self.stream_mut(stream)
                .attributes
                .insert(name.to_owned(), value.into());
        } else {
            self.log_fields
                .insert((stream, name.to_owned()), value.to_owned());
        }
        Ok(())
    }

    fn offer(&mut self, stream: StreamId, owner: &Owner) -> Result<(), HostError> {
        self.note(false);
        self.stream_mut(stream).origin.offered = Some(owner.bytes().to_vec());
        Ok(())
    }

    fn reply(&mut self, id: StreamId, reply: LocalReply) -> Result<(), HostError> {
        self.note(false);
        self.count_action();
        assert_fits(&HeaderBlock::parse(reply.headers.clone()).expect("serialized lines"));
        let stream = self.act_on(id);
        assert!(
            !stream.is_answered,
            "a reply to {id:?}, which has its answer"
        );
        stream.is_answered = true;
        stream.reply = Some(reply);
        Ok(())
    }

    fn replace_response_body(
        &mut self,
        id: StreamId,
        size: usize,
        body: &[u8],
    ) -> Result<(), HostError> {
        self.splice_response_body(id, size, body)
    }

    fn add_response_trailers(
        &mut self,
        id: StreamId,
        trailers: &HeaderBlock,
    ) -> Result<(), HostError> {
        self.append_trailers(id, trailers)
    }

    fn reset(&mut self, id: StreamId) -> Result<(), HostError> {
        self.note(false);
        self.count_action();
        assert_ne!(
            self.callback,
            Some(id),
            "a reset in the stream's own callback"
        );
        let was_reset = std::mem::replace(&mut self.act_on(id).is_reset, true);
        assert!(!was_reset, "a second reset meets a destroyed stream");
        Ok(())
    }

    fn resume(&mut self, id: StreamId, side: Direction) -> Result<(), HostError> {
        self.note(false);
        self.count_action();
        assert_ne!(
            self.callback,
            Some(id),
            "a resume in the stream's own callback"
        );
        let is_hidden = self.chain.hides_held_body;
        let stream = self.act_on(id);
        assert!(
            side == Direction::Response || !stream.is_answered,
            "a resume of a request that is answered"
        );
        let half = stream.half(side);
        assert!(
            half.is_held && !half.is_resumed,
            "a resume of a {side:?} that is not held"
        );
        assert!(
            side == Direction::Response || is_hidden || !half.is_held_in_part(),
            "{LOSES_DATA}"
        );
        half.is_resumed = true;
        Ok(())
    }

    fn count(&mut self, counter: Counter, many: u64) {
        self.note(false);
        *self.counters.entry(counter).or_default() += many;
    }

    fn count_by_rule(&mut self, _: usize) {
        self.note(false);
    }

    fn set_gauge(&mut self, gauge: Gauge, value: u64) {
        self.note(false);
        self.gauges.insert(gauge, value.try_into().unwrap());
    }

    fn shift(&mut self, gauge: Gauge, by: i64) {
        self.note(false);
        *self.gauges.entry(gauge).or_default() += by;
    }

    fn record(&mut self, _: Histogram, _: u64) {
        self.note(false);
    }

    fn warn(&mut self, text: &str) {
        self.note(false);
        self.note(false);
        self.warnings.push(text.to_owned());
    }
}
