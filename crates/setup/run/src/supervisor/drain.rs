//! Lets Envoy finish its payments, on a thread beside the supervision.

use std::time::{Duration, Instant};

use envoy_admin::Error;
use envoy_admin::address::Address;
use envoy_admin::drain::{self, Awaited, Drain, Options, Report, Start, Stop};

const START_POLL_PAUSE: Duration = Duration::from_millis(200);

/// How to drain.
#[derive(Clone)]
pub struct DrainOptions {
    pub admin: Address,
    pub keep_open: Vec<String>,
    pub timeout: Duration,
    /// If not, other requests get only a few seconds once no payment runs.
    pub waits_for_all_requests: bool,
    /// The runtime key by which this Envoy refuses new requests, if it has one.
    pub refusal_key: Option<&'static str>,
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
            Err(error) => vec![format!(
                "a drain of this Envoy would fail, so a stop only waits for a moment without running payments, and \
                 can cut off other requests. `idempotency drain` would say: {error}"
            )],
        }
    }

    /// Drains Envoy. If that fails, it still waits for the filter.
    pub(super) fn drain(&self, send: &dyn Fn(Message)) {
        let deadline = Instant::now() + self.timeout;
        if self.wait_for_start(deadline, send) == Start::NotListening {
            return send(Message::Drained(Ok(None)));
        }

        match self.close_and_wait(send).map(Box::new) {
            Ok(report) if report.rest.is_ok() => return send(Message::Drained(Ok(Some(report)))),
            Ok(report) => send(Message::Unfinished(report)),
            Err(error) => send(Message::Warning(format!(
                "Envoy can't be drained, so the stop waits for a moment without running payments: {error}"
            ))),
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
            let (Start::Pending, Some(left)) = (start, time_left) else {
                return start;
            };

            send(Message::Waiting(Awaited::Start, left));
            std::thread::sleep(START_POLL_PAUSE);
        }
    }

    fn close_and_wait(&self, send: &dyn Fn(Message)) -> Result<Report, Error> {
        let mut drain = self.prepare()?;
        if let Some(key) = self.refusal_key {
            // Workers take the calls in order, so once the port is closed, each of them refuses
            // requests. A failing health check would also close the execution listener's connections.
            drain.refuse_requests(key);
        } else if let Err(warning) = drain.tell_load_balancer() {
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
