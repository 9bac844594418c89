//! A fake host that imitates Envoy, and fails the test where Envoy would trap, hang or lose data.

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
use idempotency::worker::ExchangeId;
use idempotency::worker::body_reader::STATE;
use idempotency::worker::host::{
    CalloutError, CalloutId, Direction, HeaderMap, Host, HostError, LOG_LINE, PipeId, PipeTarget, StreamId,
    open_shared_table,
};

use super::reader::{AtReader, Chain, REPORT_QUEUE};
use super::{Answer, Memory, Request};
use crate::fake_cas::FakeCas;

pub(super) const LOSES_DATA: &str = "a request goes on before its end, and a part of its body was held";
/// The smallest response buffer that the filter must support, in bytes.
pub(super) const SMALLEST_BUFFER: usize = 16 * 1024;
const BAD_ARGUMENT: HostError = HostError(2);
/// Envoy silently drops all headers of a larger map.
const MOST_LINES: usize = 1024;
const MOST_LINE_BYTES: usize = 1 << 20;
/// Envoy runs the replies and resumes of a callback recursively, and V8's stack overflows beyond this.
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

/// An HTTP request sent by the worker.
#[derive(Debug, Clone)]
pub struct Callout {
    pub id: CalloutId,
    pub cluster: String,
    pub lines: HeaderBlock,
    pub body: Vec<u8>,
    /// The callout's deadline.
    pub until: Timestamp,
}

/// A byte stream that the worker opened.
#[derive(Debug, Default)]
pub struct Pipe {
    /// Bytes sent but not yet consumed.
    pub sent: Vec<u8>,
    /// The proxy ended it. It keeps an entry until the worker closes it.
    pub has_ended: bool,
}

/// One direction of a stream, with the data not yet forwarded.
#[derive(Default)]
pub(super) struct Half {
    pub head: Option<HeaderBlock>,
    pub body: Vec<u8>,
    pub trailers: Option<HeaderBlock>,
    pub has_ended: bool,
    pub is_held: bool,
    /// The filter paused all of it at its head, and sees no more until it resumes.
    pub is_paused_whole: bool,
    /// A body frame, perhaps an empty one, has arrived during that pause.
    pub has_unseen_body: bool,
    /// The latest body callback followed such a pause, and so had Envoy's own buffer.
    pub is_in_own_buffer: bool,
    /// Envoy's buffer grows beyond its limit, because of [`Action::PauseStreaming`](idempotency::worker::host::Action::PauseStreaming).
    pub has_watermark: bool,
    /// The bytes in front of those that the latest body callback had.
    pub hidden_bytes: usize,
    /// The latest body callback had Envoy buffer its frame.
    pub is_buffering: bool,
    /// The worker resumed this half, which continues after the callback.
    pub is_resumed: bool,
}

impl Half {
    /// Envoy before 1.37.6 and 1.38.4 loses data if a partly buffered body resumes before its end (envoy#46842).
    pub fn is_held_in_part(&self) -> bool {
        self.is_held && !self.is_paused_whole && !self.body.is_empty() && !self.has_ended
    }
}

#[derive(Default)]
pub(super) struct Stream {
    pub exchange: Option<ExchangeId>,
    pub origin: Request,
    pub at_reader: AtReader,
    pub request: Half,
    pub response: Half,
    /// A response from any source has started.
    pub is_answered: bool,
    /// The filter's pending local reply.
    pub reply: Option<LocalReply>,
    pub attributes: BTreeMap<String, Vec<u8>>,
    /// The worker has reset it.
    pub is_reset: bool,
    /// The close callback is running.
    pub is_closing: bool,
}

impl Stream {
    pub fn half(&mut self, side: Direction) -> &mut Half {
        if side == Direction::Request { &mut self.request } else { &mut self.response }
    }

    /// Adds to the attribute `request.total_size`.
    pub fn count_received(&mut self, bytes: usize) {
        let size = self.attributes.entry("request/total_size".to_owned()).or_insert_with(|| vec![0; 8]);
        *size = (u64::from_le_bytes(size[..].try_into().unwrap()) + bytes as u64).to_le_bytes().to_vec();
    }

    fn lines(&self, map: HeaderMap) -> &HeaderBlock {
        let lines = match map {
            HeaderMap::Request => &self.request.head,
            HeaderMap::RequestTrailers => &self.request.trailers,
            HeaderMap::Response => &self.response.head,
            HeaderMap::ResponseTrailers => &self.response.trailers,
        };
        lines.as_ref().unwrap_or_else(|| panic!("{map:?} headers that went on, or never came"))
    }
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
    pub pipes: BTreeMap<PipeId, Pipe>,
    /// The bytes that a pipe delivers.
    pub(super) arrived: Vec<u8>,
    pub(super) delivers: Option<PipeId>,
    pub refused: Vec<Call>,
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
        if self.refused.contains(&call) { Err(BAD_ARGUMENT) } else { Ok(()) }
    }

    fn stream(&self, id: StreamId) -> &Stream {
        self.reads.set(self.reads.get() + 1);
        self.streams.get(&id).unwrap_or_else(|| panic!("a call for {id:?}, which has closed"))
    }

    pub(super) fn stream_mut(&mut self, id: StreamId) -> &mut Stream {
        self.streams.get_mut(&id).unwrap_or_else(|| panic!("a call for {id:?}, which has closed"))
    }

    /// Returns a stream for the worker to modify.
    fn act_on(&mut self, id: StreamId) -> &mut Stream {
        let stream = self.stream_mut(id);
        assert!(!stream.is_closing, "an action on {id:?}, which is closing");
        stream
    }

    fn count_action(&mut self) {
        self.actions += 1;
        assert!(self.actions <= MAX_ACTIONS, "Maximum call stack size exceeded");
    }

    fn change(
        &mut self,
        id: StreamId,
        map: HeaderMap,
        change: impl FnOnce(&HeaderBlock) -> HeaderBlock,
    ) -> Result<(), HostError> {
        self.permit(Call::Change)?;
        let stream = self.act_on(id);
        let changed = change(stream.lines(map));
        match map {
            HeaderMap::Request => stream.request.head = Some(changed),
            HeaderMap::RequestTrailers => stream.request.trailers = Some(changed),
            HeaderMap::Response => stream.response.head = Some(changed),
            HeaderMap::ResponseTrailers => stream.response.trailers = Some(changed),
        }
        Ok(())
    }

    /// Returns the next stream half to resume after a callback.
    pub(super) fn next_resumed(&mut self) -> Option<(StreamId, Direction)> {
        self.streams.iter().find_map(|(id, stream)| {
            let request = stream.request.is_resumed.then_some(Direction::Request);
            Some((*id, request.or(stream.response.is_resumed.then_some(Direction::Response))?))
        })
    }

    fn delivered(&self) -> &Answer {
        self.answer.as_ref().expect("an answer can be read in the callback of a callout that has one")
    }
}

fn without<'a>(lines: &'a HeaderBlock, name: &str) -> Vec<(&'a [u8], &'a [u8])> {
    lines.iter().filter(|(found, _)| *found != name.as_bytes()).collect()
}

fn assert_fits(lines: &HeaderBlock) {
    let fits = lines.len() <= MOST_LINES && lines.as_bytes().len() <= MOST_LINE_BYTES;
    assert!(fits, "{lines:?}, more than Envoy takes: it would drop them all");
}

impl Host for FakeHost {
    type SharedData = FakeCas;
    type Table = SharedDataStore<FakeCas>;

    fn shared_data(&self) -> FakeCas {
        self.shared_data.clone()
    }

    fn open_table(&self, namespace: &str, settings: &SharedDataConfig) -> Result<Self::Table, String> {
        open_shared_table(self, namespace, settings)
    }

    fn unix_seconds(&self) -> u64 {
        self.now().as_millis() / 1000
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
        assert!(period >= Duration::from_millis(1), "a period of {period:?} ends the ticks");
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
        assert_eq!(self.callback, None, "a callout in a stream's callback: its answer goes with the stream");
        assert!(!self.has_ended, "a callout of a worker that ends: its answer never comes");
        assert!(timeout >= Duration::from_millis(1), "without a timeout a callout may last for ever");
        let lines = HeaderBlock::from_pairs(lines.iter().copied());
        assert_fits(&lines);
        for name in [":method", ":path", ":authority"] {
            assert!(lines.first(name).is_some(), "a callout without {name}");
        }
        for refused in &self.refused {
            if let Call::Callout(error) = refused {
                return Err(*error);
            }
        }
        self.callouts_sent += 1;
        let id = CalloutId(self.callouts_sent);
        let until = self.now().after(timeout);
        self.callouts.push(Callout { id, cluster: cluster.to_owned(), lines, body: body.to_vec(), until });
        Ok(id)
    }

    fn answer_head(&self) -> Option<HeaderBlock> {
        Some(self.delivered().lines.clone())
    }

    fn answer_body(&self, size: usize) -> Option<Vec<u8>> {
        let body = &self.delivered().body;
        self.permit(Call::AnswerBody).ok().map(|()| body[..size].to_vec())
    }

    fn answer_trailers(&self) -> Option<HeaderBlock> {
        Some(self.delivered().trailers.clone())
    }

    fn open_pipe(&mut self, PipeTarget { cluster, .. }: &PipeTarget) -> Result<PipeId, CalloutError> {
        assert_eq!(
            self.callback, None,
            "a pipe opened in a stream's callback: what arrives on it goes with the stream"
        );
        assert!(!self.has_ended && !cluster.is_empty());
        for refused in &self.refused {
            if let Call::Callout(error) = refused {
                return Err(*error);
            }
        }
        self.callouts_sent += 1;
        let id = PipeId(self.callouts_sent);
        self.pipes.insert(id, Pipe::default());
        Ok(id)
    }

    fn write_pipe(&mut self, pipe: PipeId, bytes: &[u8]) {
        self.note(false);
        assert_ne!(
            self.delivers,
            Some(pipe),
            "if these were its last bytes, Envoy ends it within the call, and the VM traps"
        );
        let pipe = self.pipes.get_mut(&pipe).expect("a pipe that is open");
        assert!(!pipe.has_ended && !bytes.is_empty());
        pipe.sent.extend_from_slice(bytes);
    }

    fn pipe_data(&self, size: usize) -> Option<Vec<u8>> {
        self.note(true);
        self.permit(Call::AnswerBody).ok().map(|()| self.arrived[..size].to_vec())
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

    fn body(&self, id: StreamId, of: Direction, start: usize, size: usize) -> Result<Vec<u8>, HostError> {
        self.note(size > 0);
        let stream = self.stream(id);
        let half = if of == Direction::Request { &stream.request } else { &stream.response };
        assert!(self.callback == Some(id) || half.is_held, "a body that is not held, outside its callback");
        assert!(of == Direction::Response || !(half.is_held && self.chain.hides_held_body), "a hidden body");
        let bytes = half.body[half.hidden_bytes..].get(start..start + size);
        let bytes =
            bytes.unwrap_or_else(|| panic!("{size} bytes from {start} of a body of {}", half.body.len()));
        self.permit(Call::Body).map(|()| bytes.to_vec())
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
            HeaderBlock::from_pairs(without(lines, name).into_iter().chain([(name.as_bytes(), value)]))
        })
    }

    fn remove_header(&mut self, stream: StreamId, map: HeaderMap, name: &str) -> Result<(), HostError> {
        self.note(false);
        self.change(stream, map, |lines| HeaderBlock::from_pairs(without(lines, name)))
    }

    fn replace_response_head(&mut self, stream: StreamId, lines: &[u8]) -> Result<(), HostError> {
        self.note(false);
        let lines = HeaderBlock::parse(lines.to_vec()).expect("serialized lines");
        assert_fits(&lines);
        assert!(lines.first(":status").is_some(), "a response without a status");
        self.change(stream, HeaderMap::Response, |_| lines)
    }

    fn publish(&mut self, stream: StreamId, name: &str, value: &str) -> Result<(), HostError> {
        self.note(false);
        self.stream_mut(stream);
        if name == LOG_LINE {
            self.logs.insert(stream, value.to_owned());
        } else if name == STATE {
            self.stream_mut(stream).attributes.insert(name.to_owned(), value.into());
        } else {
            self.log_fields.insert((stream, name.to_owned()), value.to_owned());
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
        assert!(!stream.is_answered, "a reply to {id:?}, which has its answer");
        stream.is_answered = true;
        stream.reply = Some(reply);
        Ok(())
    }

    fn replace_response_body(&mut self, id: StreamId, size: usize, body: &[u8]) -> Result<(), HostError> {
        self.note(false);
        self.permit(Call::ReplaceBody)?;
        let is_in_callback = self.callback == Some(id);
        let half = &mut self.act_on(id).response;
        if is_in_callback {
            assert!(
                body.len() <= size,
                "beyond the limit of its buffer, Envoy re-enters the VM, and crashes"
            );
        } else {
            assert!(
                half.has_watermark && half.is_in_own_buffer,
                "a body is set in a buffer that may be gone"
            );
        }
        half.body.splice(half.hidden_bytes..half.hidden_bytes + size, body.iter().copied());
        Ok(())
    }

    fn add_response_trailers(&mut self, id: StreamId, trailers: &HeaderBlock) -> Result<(), HostError> {
        self.note(false);
        self.permit(Call::AddTrailers)?;
        assert_eq!(self.callback, Some(id), "trailers are added outside a callback");
        let half = &mut self.act_on(id).response;
        assert!(half.has_ended && half.head.is_none(), "trailers are added before the last body callback");
        let before = half.trailers.take().unwrap_or_default();
        half.trailers = Some(HeaderBlock::from_pairs(before.iter().chain(trailers.iter())));
        Ok(())
    }

    fn reset(&mut self, id: StreamId) -> Result<(), HostError> {
        self.note(false);
        self.count_action();
        assert_ne!(self.callback, Some(id), "a reset in the stream's own callback");
        let was_reset = std::mem::replace(&mut self.act_on(id).is_reset, true);
        assert!(!was_reset, "a second reset meets a destroyed stream");
        Ok(())
    }

    fn resume(&mut self, id: StreamId, side: Direction) -> Result<(), HostError> {
        self.note(false);
        self.count_action();
        assert_ne!(self.callback, Some(id), "a resume in the stream's own callback");
        let is_hidden = self.chain.hides_held_body;
        let stream = self.act_on(id);
        assert!(side == Direction::Response || !stream.is_answered, "a resume of a request that is answered");
        let half = stream.half(side);
        assert!(half.is_held && !half.is_resumed, "a resume of a {side:?} that is not held");
        assert!(side == Direction::Response || is_hidden || !half.is_held_in_part(), "{LOSES_DATA}");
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
