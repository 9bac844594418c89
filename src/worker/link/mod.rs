//! Connects one worker to Redis, by open streams, by callouts to an HTTP gateway, or by the host's
//! own client.
//!
//! This connection is called the link. A pending command includes its retries, and is settled once
//! an attempt has decided what becomes of it.

mod gateway;
mod host_client;
mod peer;
mod reconnect;
mod streams;
mod token;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::gateway::Gateway;
use self::host_client::Client;
use self::streams::Streams;
use super::effort::MAX_BYTES;
use super::host::{AnswerSize, CalloutId, Host, PipeId};
use super::notes::Notes;
use super::store::{Request, Ticket};
use crate::clock::Timestamp;
use crate::config::{RecordFormat, RedisConfig};
use crate::metrics::Gauge;
use crate::quota::fill::Fill;
use crate::store::redis::context::OutOfMemory;
use crate::store::redis::resp::decode;
use crate::store::redis::script::Scripts;
use crate::store::redis::version::TOO_OLD;
use crate::store::redis::{
    Answer, Attempt, Cause, Command, Context, Eviction, EvictionWatch, PendingCommand, Scheduler,
    Settled,
};
use crate::worker::error::SetupError;

/// How often each worker asks whether Redis evicts. The tests don't wait that long.
const EVICTION_CHECK_PAUSE: Duration = Duration::from_millis(if cfg!(feature = "test-hooks") {
    300
} else {
    600_000
});
/// Redis counts as reachable for this long after a script has run.
const REACHABLE_FOR: Duration = Duration::from_secs(1);

/// What says whether the store can lose records.
pub const RISK_GAUGES: [Gauge; 4] = [
    Gauge::RedisEvicting,
    Gauge::RedisEvictionUnknown,
    Gauge::RedisWithoutAof,
    Gauge::SynchronousCommits,
];

const UNKNOWN_CLUSTER: &str = "Envoy has no cluster of the name in store.redis.cluster";

#[derive(Debug)]
pub struct Link {
    transport: Transport,
    session: Session,
    eviction: EvictionWatch,
    answers: VecDeque<(Ticket, Answer)>,
    /// Answers that wait until no earlier attempt of their operation can reach Redis.
    held_back: BTreeMap<(Timestamp, Ticket), Answer>,
    /// Whether the ring has taken the latest note, and when that ended.
    note_answer: Option<(bool, Timestamp)>,
}

#[derive(Debug)]
enum Transport {
    Streams(Streams),
    Gateway(Box<Gateway>),
    Client(Client),
}

/// What every transport works with, and reports to.
#[derive(Debug)]
struct Session {
    context: Context,
    /// The commands that have just ended.
    settled: Vec<Settled>,
    findings: Vec<Finding>,
    /// Whether the latest attempt got a reply.
    is_answered: bool,
}

/// Something that the operator should know.
#[derive(Debug, PartialEq, Eq)]
pub enum Finding {
    /// A probable misconfiguration of the link.
    Fault(&'static str),
    /// The eviction policy of Redis has changed.
    Eviction(Eviction),
}

impl Link {
    /// Creates a link that connects lazily.
    pub fn open<H: Host>(
        host: &H,
        settings: &RedisConfig,
        queue_time: Duration,
    ) -> Result<Self, SetupError> {
        let mut context = Context::new(
            settings.key_prefix.clone(),
            Scripts::writing(settings.format),
            settings.timeout,
        );
        context.queue_time = queue_time;
        context.may_be_database = settings.service.is_some();

        let transport = Self::open_transport::<H>(settings, &context)?;
        if settings.format == RecordFormat::Compact && !matches!(transport, Transport::Gateway(_)) {
            context.send_identity();
        }
        let mut nonce = [0; 8];
        if host.random(&mut nonce) {
            // Stay within the integer range of every gateway.
            context.count_from(u64::from_le_bytes(nonce) >> 16);
        }

        Ok(Self {
            transport,
            session: Session {
                context,
                settled: Vec::new(),
                findings: Vec::new(),
                is_answered: false,
            },
            eviction: EvictionWatch::new(EVICTION_CHECK_PAUSE),
            answers: VecDeque::new(),
            held_back: BTreeMap::new(),
            note_answer: None,
        })
    }

    /// Chooses the transport for these settings, or returns an error if the host can't use it.
    fn open_transport<H: Host>(
        settings: &RedisConfig,
        context: &Context,
    ) -> Result<Transport, SetupError> {
        if H::HAS_REDIS_CLIENT {
            return match settings.server {
                Some(_) => Ok(Transport::Client(Client::default())),
                None => Err(SetupError::NeedsUrl),
            };
        }
        if settings.server.is_some() {
            return Err(SetupError::NeedsCluster);
        }

        Ok(match &settings.gateway {
            Some(gateway) => {
                Transport::Gateway(Box::new(Gateway::open(&settings.cluster, gateway)?))
            }
            None => Transport::Streams(Streams::open(settings, context)?),
        })
    }

    /// Queues an operation; [`Self::send`] sends it.
    pub fn submit<H: Host>(&mut self, host: &H, request: Request) {
        let Request {
            ticket,
            operation,
            asked_at,
            wait_until,
            suspects_outage,
        } = request;
        let command = Command::Operation {
            ticket: ticket.0,
            operation,
        };

        let mut pending = PendingCommand::new(command, asked_at, &self.session.context);
        pending.wait_until(wait_until);
        if suspects_outage {
            pending.suspect_outage();
        }

        self.transport.submit(host, pending);
    }

    /// Tells `notes` what became of their latest note, and queues the next one if it is due.
    pub fn submit_note<H: Host>(&mut self, host: &H, notes: &mut Notes, now: Timestamp) {
        if let Some((is_noted, answered_at)) = self.note_answer.take() {
            notes.on_answer(is_noted, answered_at);
        }

        if let Some(note) = notes.take_due(now) {
            let pending = PendingCommand::new(Command::Note(note), now, &self.session.context);
            self.transport.submit(host, pending);
        }
    }

    /// Sends queued operations. `may_open` allows new streams and callouts, and must be `false` in
    /// stream callbacks. Returns `false` if another callback is needed.
    pub fn send<H: Host>(&mut self, host: &mut H, now: Timestamp, may_open: bool) -> bool {
        // An idle worker would otherwise keep the gauge up, and hide the loss of a standby.
        let needs_check = !self.transport.is_idle() || self.eviction.has_synchronous_commits();
        // Queue the check last, so that it delays nothing.
        if may_open && needs_check && self.eviction.begin(now) {
            self.queue_eviction_query(host, now);
        }

        let session = &mut self.session;
        session.context.inflatable_bytes = MAX_BYTES;
        // The nodes of a cluster redirect to a new primary.
        session.context.needs_new_connection &= !self.eviction.is_cluster();

        let is_done = match &mut self.transport {
            Transport::Streams(streams) => streams.send(host, session, now, may_open),
            Transport::Gateway(gateway) => gateway.send(host, session, now, may_open),
            Transport::Client(client) => client.send(host, session, now),
        };

        self.settle(host, now);
        is_done && self.session.context.inflatable_bytes > 0
    }

    /// The bytes that the latest [`Self::send`] inflated.
    pub const fn inflated_bytes(&self) -> usize {
        MAX_BYTES.saturating_sub(self.session.context.inflatable_bytes)
    }

    /// Queues the next query of a running eviction check, if there is one.
    fn queue_eviction_query<H: Host>(&mut self, host: &H, now: Timestamp) {
        if let Some(range) = self.eviction.asking() {
            let pending = PendingCommand::new(Command::Eviction(range), now, &self.session.context);
            self.transport.submit(host, pending);
        }
    }

    /// Handles `size` bytes that have arrived on a stream. Nothing is written to that stream until
    /// `end_data` is called.
    pub fn on_data<H: Host>(&mut self, host: &mut H, pipe: PipeId, size: usize, now: Timestamp) {
        if let Transport::Streams(streams) = &mut self.transport {
            streams.on_data(host, &mut self.session, pipe, size, now);
            self.settle(host, now);
        }
    }

    /// Allows writes again after [`Self::on_data`].
    pub fn end_data(&mut self) {
        if let Transport::Streams(streams) = &mut self.transport {
            streams.end_data();
        }
    }

    /// Handles the end of a stream, with this gRPC `status`.
    pub fn on_end<H: Host>(&mut self, host: &mut H, pipe: PipeId, status: u32, now: Timestamp) {
        if let Transport::Streams(streams) = &mut self.transport {
            streams.on_end(host, &mut self.session, pipe, status, now);
            self.settle(host, now);
        }
    }

    /// Handles the result of a gateway callout or client command.
    pub fn on_callout<H: Host>(
        &mut self,
        host: &H,
        id: CalloutId,
        size: AnswerSize,
        now: Timestamp,
    ) {
        match &mut self.transport {
            Transport::Streams(_) => {}
            Transport::Gateway(gateway) => {
                gateway.on_callout(host, &mut self.session, id, size, now)
            }
            Transport::Client(client) => client.on_callout(host, &mut self.session, id, size, now),
        }
        self.settle(host, now);
    }

    /// Handles a command that the host's client never wrote to a connection.
    pub fn on_unsent<H: Host>(&mut self, host: &H, id: CalloutId, now: Timestamp) {
        if let Transport::Client(client) = &mut self.transport {
            client.on_unsent(&mut self.session, id, now);
            self.settle(host, now);
        }
    }

    /// Checks timeouts. The host enforces those of callouts and commands.
    pub fn on_tick<H: Host>(&mut self, host: &mut H, now: Timestamp) {
        match &mut self.transport {
            Transport::Streams(streams) => streams.on_tick(host, &mut self.session, now),
            Transport::Gateway(gateway) => gateway.on_tick(&mut self.session, now),
            Transport::Client(client) => client.on_tick(&mut self.session, now),
        }
        self.settle(host, now);
    }

    /// Acts on the commands that the transport has ended: queues their answers, records eviction
    /// reports, and submits again those that need another attempt.
    fn settle<H: Host>(&mut self, host: &H, now: Timestamp) {
        let mut ended = std::mem::take(&mut self.session.settled);

        for settled in ended.drain(..) {
            match settled {
                Settled::Answered(ticket, answer, deliver_at) if deliver_at > now => {
                    self.held_back.insert((deliver_at, Ticket(ticket)), answer);
                }
                Settled::Answered(ticket, answer, _) => {
                    self.answers.push_back((Ticket(ticket), answer))
                }
                Settled::Eviction(report) => {
                    if let Some(report) = &report
                        && report.ignores_min_replicas
                    {
                        self.session.report(TOO_OLD);
                    }
                    if let Some(eviction) = self.eviction.on_answer(report, now) {
                        self.session.findings.push(Finding::Eviction(eviction));
                    }
                    self.queue_eviction_query(host, now);
                }
                Settled::RingAppended(is_noted) => self.note_answer = Some((is_noted, now)),
                Settled::Again(pending) | Settled::Misdelivered(pending) => {
                    self.transport.submit(host, pending)
                }
            }
        }

        // The list keeps its allocation.
        self.session.settled = ended;
    }

    /// Takes the next answer that may be delivered. Held-back answers that are due come first.
    pub fn next_answer(&mut self, now: Timestamp) -> Option<(Ticket, Answer)> {
        if let Some(first) = self.held_back.first_entry() {
            let (deliver_at, ticket) = *first.key();
            if deliver_at <= now {
                return Some((ticket, first.remove()));
            }
        }

        self.answers.pop_front()
    }

    /// Whether no operation is pending.
    pub fn is_idle(&self) -> bool {
        self.answers.is_empty() && self.held_back.is_empty() && self.transport.is_idle()
    }

    /// Returns whether the latest attempt got a reply. If not, and the link is idle, probes Redis
    /// for a later call. Not every worker can reach it: the one on Envoy's main thread can't reach
    /// internal listeners.
    pub fn check_or_probe<H: Host>(&mut self, host: &mut H, now: Timestamp) -> bool {
        if !self.session.is_answered && self.transport.is_idle() && self.eviction.begin_now(now) {
            self.queue_eviction_query(host, now);
            self.send(host, now, true);
        }
        self.session.is_answered
    }

    /// Whether any server has just run a script.
    pub fn is_reachable(&self, now: Timestamp) -> bool {
        self.session.context.has_replied_within(REACHABLE_FOR, now)
    }

    /// What this worker adds to each of [`RISK_GAUGES`].
    pub fn risks(&self) -> [bool; 4] {
        [
            self.eviction.is_evicting(),
            self.eviction.is_eviction_unknown(),
            self.eviction.is_without_aof(),
            self.eviction.has_synchronous_commits(),
        ]
    }

    /// The store's size and limit, as of the latest check.
    pub fn store_fill(&self) -> Fill {
        self.eviction.memory()
    }

    /// Returns what a full store has refused since the last call.
    pub fn take_out_of_memory(&mut self) -> OutOfMemory {
        std::mem::take(&mut self.session.context.out_of_memory)
    }

    /// Returns the findings since the last call.
    pub fn take_findings(&mut self) -> Vec<Finding> {
        std::mem::take(&mut self.session.findings)
    }

    /// Returns why operations have failed since the last call, for the log.
    pub fn take_causes(&mut self) -> Vec<&'static str> {
        self.session
            .context
            .take_causes()
            .into_iter()
            .map(Cause::explained)
            .collect()
    }

    /// Closes all streams.
    pub fn close<H: Host>(&mut self, host: &mut H) {
        if let Transport::Streams(streams) = &mut self.transport {
            streams.close(host);
        }
    }
}

impl Transport {
    fn submit<H: Host>(&mut self, host: &H, pending: PendingCommand) {
        match self {
            Self::Streams(streams) => streams.submit(pending),
            Self::Gateway(gateway) => gateway.submit(pending),
            Self::Client(client) => client.submit(host, pending),
        }
    }

    fn is_idle(&self) -> bool {
        match self {
            Self::Streams(streams) => streams.is_idle(),
            Self::Gateway(gateway) => gateway.is_idle(),
            Self::Client(client) => client.is_idle(),
        }
    }
}

impl Session {
    /// Queues `fault` for the log, unless it is queued already.
    fn report(&mut self, fault: &'static str) {
        if !self.findings.contains(&Finding::Fault(fault)) {
            self.findings.push(Finding::Fault(fault));
        }
    }

    /// Handles the reply to a command that was sent by itself, or reports `fault` if it is missing.
    fn on_reply(
        &mut self,
        scheduler: &mut Scheduler,
        attempt: Attempt,
        reply: Option<&[u8]>,
        fault: &'static str,
        now: Timestamp,
    ) {
        let reply = reply.and_then(|reply| decode(reply).ok());
        if !attempt.pending.is_ring_append() {
            self.is_answered = reply.is_some();
            if reply.is_none() {
                self.report(fault);
            }
        }

        let context = &mut self.context;
        let settled = match reply {
            Some((reply, _)) => match scheduler.on_reply(attempt, &reply, context, now) {
                Ok(settled) => settled,
                Err(attempt) => scheduler.on_lost(attempt, Cause::StrayReply, context, now),
            },
            None => scheduler.on_lost(attempt, Cause::NoAnswer, context, now),
        };
        self.settled.extend(settled);
    }
}
