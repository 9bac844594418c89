//! Prints the events of the user's own Envoy.
//!
//! Standard output belongs to Envoy, whose access logs users collect from it.

use std::cell::RefCell;

use idempotency::config::shown;
use idempotency_run::{Event, Reporter, State};

use crate::drain_report::{self, Progress};
use crate::output::Output;

pub struct OwnPrinter<'a> {
    output: &'a Output,
    progress: RefCell<Progress<'a>>,
}

impl<'a> OwnPrinter<'a> {
    pub fn new(output: &'a Output) -> Self {
        Self {
            output,
            progress: RefCell::new(Progress::new(output)),
        }
    }

    fn print_state(&self, event: &str, state: State) {
        let mode = if state.is_enforcing {
            "the filter enforces its rules"
        } else {
            "no rule is enforced yet, so a retry still runs again"
        };

        self.output.print_error(&format!(
            "{event}: {mode}. A stop waits up to {} for running requests",
            shown(state.drain_timeout)
        ));
    }
}

impl Reporter for OwnPrinter<'_> {
    fn event(&self, event: Event<'_>) {
        let output = self.output;

        match event {
            Event::Search(step) => output.print_error(&step.to_string()),
            Event::Starting { envoy, file } => {
                output.print_error(&format!("starting {} with {file}", envoy.display()));
            }
            Event::Ready(state) => self.print_state("ready", state),
            Event::Note(text) => output.print_error(text),
            Event::Warning(text) | Event::NotReloaded(text) => output.warn(text),
            Event::Warnings { grouped, .. } => output.warn_of(grouped),
            Event::StoreRecovered => output.print_error("the store works again"),
            Event::Reloaded { file, state } => self.print_state(&format!("reloaded {file}"), state),
            Event::Unchanged { file } => output.print_error(&format!("Envoy already has {file}")),
            Event::Stopping => output.print_error("stopping: running requests can finish"),
            Event::Awaiting { awaited, limit } => self
                .progress
                .borrow_mut()
                .report(&awaited.to_string(), limit),
            Event::Drained(report) => output.warn_of(drain_report::warnings(report)),
            Event::Stopped => output.print_error("stopped"),
            // Such an Envoy prints its own log, and has no narration.
            Event::Downloading { .. }
            | Event::DownloadEnded
            | Event::WaitingForEnvoy { .. }
            | Event::Started(_)
            | Event::Request(_)
            | Event::Contact { .. }
            | Event::Renewed
            | Event::Uncovered { .. }
            | Event::BufferedStream { .. }
            | Event::Waiting { .. } => {}
        }
    }
}
