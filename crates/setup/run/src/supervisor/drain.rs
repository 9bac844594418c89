//! Lets Envoy finish its payments, on a thread beside the supervision.

use std::time::{Duration, Instant};

use envoy_admin::Error;
use envoy_admin::address::Address;
use envoy_admin::drain::{self, Awaited, Drain, Options, Report, Start, Stop};

use super::gate::Gate;

const START_POLL_PAUSE: Duration = Duration::from_millis(200);

/// How to drain.
#[derive(Clone)]
pub struct DrainOptions {
    pub admin: Address,
    pub keep_open: Vec<String>,
    pub timeout: Duration,
    /// If not, other requests get only a few seconds once no payment runs.
    pub waits_for_all_requests: bool,
    pub gate: Option<Gate>,
    pub fails_health_check: bool,
    /// If so, an admin interface that is gone is no sign of an Envoy that has yet to start.
    pub has_served: bool,
}

/// The report of a drain that has finished, or why the end of Envoy may cut off a payment.
pub type Drained = Result<Option<Box<Report>>, String>;

/// What the thread tells the supervision.
pub enum Message {
    Warning(String),
    /// What the drain waits for, and for how long at most.
    Waiting(Awaited, Duration),
    Unfinished(Box<Report>),
    /// Envoy must be stopped at once.
    Drained(Drained),
}

impl DrainOptions {
    /// Returns the warnings about a drain of this Envoy, and changes nothing.
    pub(super) fn check(&self) -> Vec<String> {
        match self.prepare() {
            Ok(drain) => drain.warnings,
            Err(error) => {
                let can_refuse = self.gate.as_ref().and_then(Gate::runtime).is_some();
                vec![format!(
                    "a drain of this Envoy would fail, so a stop {}, and can cut off other requests. `idempotency \
                     drain` would say: {error}",
                    describe_stop_without_drain(can_refuse)
                )]
            }
        }
    }

    /// Drains Envoy. If that fails, it still waits for the filter.
    pub(super) fn drain(&self, send: &dyn Fn(Message)) {
        let deadline = Instant::now() + self.timeout;
        let gate = self.gate.as_ref();
        let is_closed = gate.is_some_and(Gate::close_by_file);
        if self.wait_for_start(deadline, send) == Start::NotListening && !self.has_served {
            return send(Message::Drained(Ok(None)));
        }
        let is_refusing = is_closed || gate.is_some_and(|gate| gate.close_by_admin(&self.admin));

        match self.close_and_wait(is_refusing, send).map(Box::new) {
            Ok(report) if report.rest.is_ok() => return send(Message::Drained(Ok(Some(report)))),
            Ok(report) => send(Message::Unfinished(report)),
            Err(error) => {
                let how = describe_stop_without_drain(is_refusing);
                let text = format!("Envoy can't be drained, so the stop {how}");
                if is_refusing {
                    // The error's advice is for a drain that would cut off payments.
                    send(Message::Warning(text));
                    drain::wait_for_passed_requests(&self.admin, deadline);
                } else {
                    send(Message::Warning(format!("{text}: {error}")));
                }
            }
        }

        let drained = drain::wait_for_filter(&self.admin, deadline)
            .map(|()| None)
            .map_err(|why| format!("the time for the drain is over, and {why}"));
        send(Message::Drained(drained));
    }

    /// A starting Envoy may begin to take payments at any moment, and can't be drained until then.
    fn wait_for_start(&self, deadline: Instant, send: &dyn Fn(Message)) -> Start {
        loop {
            let start = Start::read(&self.admin);
            let time_left = deadline.checked_duration_since(Instant::now());
            let (Start::Busy | Start::Initializing, Some(left)) = (start, time_left) else {
                return start;
            };

            send(Message::Waiting(Awaited::Start, left));
            std::thread::sleep(START_POLL_PAUSE);
        }
    }

    fn close_and_wait(&self, is_refusing: bool, send: &dyn Fn(Message)) -> Result<Report, Error> {
        let mut drain = self.prepare()?;
        if is_refusing {
            // Workers take the calls in order, so once the port is closed, each of them refuses.
            drain.note_refusal();
        }
        if self.fails_health_check
            && let Err(warning) = drain.tell_load_balancer()
        {
            send(Message::Warning(warning.message));
        }
        drain.close_listeners()?;

        Ok(drain.wait(&mut |awaited, left| send(Message::Waiting(awaited, left))))
    }

    fn prepare(&self) -> Result<Drain, Error> {
        let options = Options {
            keep_open: &self.keep_open,
            timeout: self.timeout,
            stop: Stop::BySignal {
                waits_for_all_requests: self.waits_for_all_requests,
            },
        };
        Drain::prepare(&self.admin, &options)
    }
}

const fn describe_stop_without_drain(is_refusing: bool) -> &'static str {
    if is_refusing {
        "refuses new payments and waits for the running ones"
    } else {
        "waits for a moment without running payments"
    }
}
