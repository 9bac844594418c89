//! Prints the notices about the user's own Envoy.
//!
//! Standard output belongs to Envoy, whose access logs users collect from it.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use idempotency::config::{Config, shown};
use idempotency_run::{Event, Notice};

use crate::drain_report::{self, Progress};
use crate::last_output::LastOutput;
use crate::output::Output;

pub struct Printer<'a> {
    output: &'a Output,
    progress: RefCell<Progress<'a>>,
    /// That of the file which Envoy loads.
    name: String,
    is_enforcing: Cell<bool>,
    drain_timeout: Duration,
}

impl<'a> Printer<'a> {
    pub fn new(
        last: &LastOutput,
        config: &Config,
        drain_timeout: Duration,
        output: &'a Output,
    ) -> Self {
        Self {
            output,
            progress: RefCell::new(Progress::new(output)),
            name: last.path.display().to_string(),
            is_enforcing: Cell::new(config.enforced_rules().next().is_some()),
            drain_timeout,
        }
    }

    pub fn print(&self, notice: Notice<'_>) {
        let Self { output, name, .. } = self;

        match notice {
            Notice::Search(Event::Search(step)) => output.print_error(&step.to_string()),
            Notice::Search(_) | Notice::Live | Notice::Serving(_) | Notice::RejectedAtStart => {}
            Notice::Starting { envoy } => {
                output.print_error(&format!("starting {} with {name}", envoy.display()));
            }
            Notice::Started => self.print_state("ready", self.drain_timeout),
            Notice::Warning(text) => output.warn(text),
            Notice::Reloaded {
                is_enforcing,
                drain_timeout,
            } => {
                self.is_enforcing.set(is_enforcing);
                self.print_state(&format!("reloaded {name}"), drain_timeout);
            }
            Notice::Unchanged => output.print_error(&format!("Envoy already has {name}")),
            Notice::Stopping => output.print_error("stopping: running requests can finish"),
            Notice::Waiting(awaited, left) => self.progress.borrow_mut().report(awaited, left),
            Notice::Drained(report) => output.warn_of(drain_report::warnings(report)),
            Notice::Stopped => output.print_error("stopped"),
        }
    }

    fn print_state(&self, event: &str, drain_timeout: Duration) {
        self.output.print_error(&format!(
            "{event}: {}. A stop waits up to {} for running requests",
            self.mode(),
            shown(drain_timeout)
        ));
    }

    const fn mode(&self) -> &'static str {
        if self.is_enforcing.get() {
            "the filter enforces its rules"
        } else {
            "no rule is enforced yet, so a retry still runs again"
        }
    }
}
