//! Lets the user's own Envoy finish its payments, on a thread beside the supervision.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use idempotency_admin::address::Address;
use idempotency_admin::drain::{self, Drain, Options, Report, Start, Stop};

const START_POLL_PAUSE: Duration = Duration::from_millis(200);

/// How to drain.
#[derive(Clone)]
pub struct DrainOptions {
    pub admin: Address,
    pub keep_open: Vec<String>,
    pub timeout: Duration,
}

/// What the threads tell the supervision.
pub enum Message {
    /// Envoy serves clients.
    Started,
    Warning(String),
    /// What the drain waits for, and for how long at most.
    Waiting(String, Duration),
    Report(Box<Report>),
    /// Envoy must be stopped at once. The error says why that may cut off a payment.
    Drained(Result<(), String>),
}

impl DrainOptions {
    /// Waits for Envoy's start, and warns if a drain would not work.
    pub fn check(&self, messages: &Sender<Message>) {
        while Start::read(&self.admin) != Start::Done {
            std::thread::sleep(START_POLL_PAUSE);
        }

        let warnings = match self.prepare() {
            Ok(drain) => drain.warnings,
            Err(error) => vec![format!(
                "a drain of this Envoy would fail, so a stop only waits for a moment without running payments, and \
                 can cut off other requests. `idempotency drain` would say: {error}"
            )],
        };
        for warning in warnings {
            let _ = messages.send(Message::Warning(warning));
        }
        let _ = messages.send(Message::Started);
    }

    /// Drains Envoy. If that fails, it still waits for the filter.
    pub fn drain(&self, messages: &Sender<Message>) {
        let send = |message| drop(messages.send(message));
        let deadline = Instant::now() + self.timeout;
        if self.wait_for_start(deadline, &send) == Start::NotListening {
            return send(Message::Drained(Ok(())));
        }

        match self.close_and_wait(&send) {
            Ok(report) if report.rest.is_ok() => {
                send(Message::Drained(Ok(())));
                return send(Message::Report(Box::new(report)));
            }
            Ok(report) => send(Message::Report(Box::new(report))),
            Err(error) => send(Message::Warning(format!(
                "Envoy can't be drained, so the stop waits for a moment without running payments: {error}"
            ))),
        }

        send(Message::Drained(drain::wait_for_filter(
            &self.admin,
            deadline,
        )));
    }

    /// A starting Envoy may begin to take payments at any moment, and can't be drained until then.
    fn wait_for_start(&self, deadline: Instant, send: &dyn Fn(Message)) -> Start {
        loop {
            let start = Start::read(&self.admin);
            let time_left = deadline.checked_duration_since(Instant::now());
            let (Start::Pending, Some(left)) = (start, time_left) else {
                return start;
            };

            send(Message::Waiting("Envoy's start".to_owned(), left));
            std::thread::sleep(START_POLL_PAUSE);
        }
    }

    fn close_and_wait(&self, send: &dyn Fn(Message)) -> Result<Report, idempotency_admin::Error> {
        let drain = self.prepare()?;
        if let Err(warning) = drain.tell_load_balancer() {
            send(Message::Warning(warning));
        }
        drain.close_listeners()?;

        Ok(drain.wait(&mut |awaited, left| send(Message::Waiting(awaited.to_string(), left))))
    }

    fn prepare(&self) -> Result<Drain, idempotency_admin::Error> {
        let options = Options {
            keep_open: &self.keep_open,
            timeout: self.timeout,
            stop: Stop::BySignal,
        };
        Drain::prepare(&self.admin, &options)
    }
}
