//! Tests from outside that a server runs each idempotency key once. This is `idempotency verify`
//! without its arguments and its text. It works on any server, so it needs neither Envoy nor the
//! module.
//!
//! The user gives one request, such as `curl https://api.test/payments -d amount=1`. From it,
//! [`Verification::plan`] makes every request in advance: the same one again, one with another
//! body, twenty at once, and so on. So the [`Preview`] can state the most executions that they
//! cause. [`Verification::run`] sends them, and gives each [`Check`] a [`Verdict`] by its
//! evidence of an execution: a replay header, a value that differs for each execution, or the
//! service's own count.
//!
//! Requests and responses leave the crate only through `redact`.

mod call;
mod check;
mod checks;
mod client;
mod counter;
pub mod curl;
mod evidence;
mod exchange;
mod fields;
mod junit;
mod key;
mod options;
mod outcome;
mod places;
mod plan;
mod preview;
mod progress;
mod redact;
mod report;
mod request;
mod rule;
mod template;
mod timed_body;

use std::time::Duration;

use envoy_yaml::InputError;
use idempotency::config::Config;
use reqwest::header::HeaderName;

use crate::checks::ExecutionDetectors;
use crate::counter::Counter;
use crate::evidence::{Distinct, Marker};
use crate::plan::Plan;
use crate::redact::Redactor;
use crate::template::Template;

pub use crate::check::Check;
pub use crate::options::Options;
pub use crate::outcome::{Checked, Verdict};
pub use crate::preview::{PlannedCheck, PlannedRequest, Preview};
pub use crate::progress::Progress;
pub use crate::report::VerificationReport;

/// The counter of `--count` can't be read.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CounterError(String);

/// The requests of one run, of which none is sent yet.
pub struct Verification {
    plan: Plan,
    detectors: ExecutionDetectors,
    timeout: Duration,
    is_strict: bool,
}

impl Verification {
    /// Parses the options and prepares every request, without sending any. With the filter's
    /// `config`, the checks expect what the request's rule promises. An error names the wrong
    /// option.
    pub fn plan(options: &Options, config: Option<&Config>) -> Result<Self, InputError> {
        let template = Template::new(&options.curl, options, config)
            .map_err(|why| InputError(format!("--curl: {why}")))?;

        let distinct = options.distinct.as_deref().map(Distinct::parse).transpose();
        let counter = options
            .count
            .as_deref()
            .map(|url| Counter::new(url, options, &template.transfer))
            .transpose();
        let rule_marker = template
            .rule
            .as_ref()
            .and_then(|rule| HeaderName::try_from(&rule.replay_header).ok());
        let detectors = ExecutionDetectors {
            distinct: distinct.map_err(|why| InputError(format!("--distinct: {why}")))?,
            counter: counter.map_err(|why| InputError(format!("--count: {why}")))?,
            markers: Marker::names(options.replay_header.as_ref().or(rule_marker.as_ref())),
        };

        let plan = Plan::new(&template, options, config).map_err(InputError)?;
        Ok(Self {
            plan,
            detectors,
            timeout: options.timeout,
            is_strict: options.strict,
        })
    }

    pub fn preview(&self) -> Preview {
        Preview::new(&self.plan)
    }

    /// Sends the requests, and stops at the first double execution. The run fails, and sends none,
    /// if the counter doesn't answer.
    pub async fn run(
        self,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<VerificationReport, CounterError> {
        let Self {
            plan,
            detectors,
            timeout,
            is_strict,
        } = self;

        let requests = plan.steps().map(|step| &step.request);
        let redactor = Redactor::new(requests, &detectors.markers, detectors.distinct.as_ref());
        let findings = checks::run(&plan, detectors, timeout, progress)
            .await
            .map_err(CounterError)?;

        Ok(VerificationReport {
            findings,
            redactor,
            request: preview::headline(&plan.first),
            most_executions: plan.most_executions(),
            is_strict,
        })
    }
}
