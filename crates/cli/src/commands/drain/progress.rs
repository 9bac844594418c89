//! Says what a drain waits for, whenever that changes.

use std::time::{Duration, Instant};

use idempotency_admin::drain::Awaited;

use crate::output::Output;

/// The least time between two lines.
const PAUSE: Duration = Duration::from_secs(1);

pub struct Progress<'a> {
    output: &'a Output,
    last_report: Option<(String, Instant)>,
}

impl<'a> Progress<'a> {
    pub const fn new(output: &'a Output) -> Self {
        Self {
            output,
            last_report: None,
        }
    }

    pub fn report(&mut self, awaited: Awaited<'_>, time_left: Duration) {
        let text = awaited.to_string();
        let is_news = self
            .last_report
            .as_ref()
            .is_none_or(|(last, at)| *last != text && at.elapsed() >= PAUSE);
        if !is_news {
            return;
        }

        let seconds = time_left.as_secs_f64().ceil();
        self.output
            .print_error(&format!("waiting up to {seconds} s for {text}"));
        self.last_report = Some((text, Instant::now()));
    }
}
