//! Every request that a run may send. The checks send only these, so the stated bound and `--dry-run` hold.

use idempotency::config::Config;
use reqwest::header::HeaderMap;

use crate::check::Check;
use crate::curl::{self, ClientRequest};
use crate::exchange::Step;
use crate::options::Options;
use crate::outcome::Outcome;
use crate::request::{Request, header_map};
use crate::rule;
use crate::template::Template;

pub struct Plan {
    pub first: Step,
    pub retry: Step,
    pub new_key: Step,
    /// The checks after `retry` and `new-key`.
    pub later: Vec<(Check, Task)>,
    /// Where the fresh keys go, in words.
    pub key_places: String,
    /// The same for `--failing`.
    pub failing_key_places: String,
}

/// What a check sends.
pub enum Task {
    /// A changed request with the first one's key, and the same with a new key.
    Mismatch {
        changed: Step,
        control: Step,
    },
    /// A changed request with the first one's key, which the rule takes for a retry.
    Replayed(Step),
    MissingKey(Step),
    MalformedKey(Step),
    OtherCaller(Step),
    SecondProxy(Vec<Step>),
    HangUp {
        abandoned: Step,
        retry: Step,
        /// Whether the rule is detached, if there is one.
        is_detached: Option<bool>,
    },
    Race(Step),
    ServerError(Step),
    Nothing(Outcome),
}

impl Task {
    pub fn steps(&self) -> Vec<&Step> {
        match self {
            Self::Mismatch {
                changed: one,
                control: other,
            }
            | Self::HangUp {
                abandoned: one,
                retry: other,
                ..
            } => vec![one, other],
            Self::Replayed(step)
            | Self::MissingKey(step)
            | Self::MalformedKey(step)
            | Self::OtherCaller(step)
            | Self::Race(step)
            | Self::ServerError(step) => vec![step],
            Self::SecondProxy(steps) => steps.iter().collect(),
            Self::Nothing(_) => Vec::new(),
        }
    }
}

fn once(label: &'static str, request: Request) -> Step {
    Step {
        label,
        times: 1,
        request,
    }
}

fn skipped(why: &str) -> Task {
    Task::Nothing(Outcome::skipped(why))
}

fn not_testable(why: &str) -> Task {
    Task::Nothing(Outcome::not_testable(why))
}

impl Plan {
    pub fn new(
        template: &Template,
        options: &Options,
        config: Option<&Config>,
    ) -> Result<Self, String> {
        if options.skip.contains(&Check::Retry) || options.skip.contains(&Check::NewKey) {
            return Err("--skip: the other checks need retry and new-key".to_owned());
        }
        let rule = template.rule.as_deref();
        let fresh = || template.with_fresh_key();
        let (first, abandoned) = (fresh()?, fresh()?);
        let mismatch = |label, changed, control| Task::Mismatch {
            changed: once(label, changed),
            control: once("changed request with a new key", control),
        };
        let other_body = match first.with_other_body().zip(fresh()?.with_other_body()) {
            Some((changed, _)) if rule.is_some_and(rule::ignores_probe) => {
                Task::Replayed(once("request with a field added to its body", changed))
            }
            Some((changed, control)) => {
                mismatch("request with a field added to its body", changed, control)
            }
            None if first.is_call() => {
                not_testable("only an uncompressed protobuf message can be changed without harm")
            }
            None => not_testable("only a JSON object or a form can be changed without harm"),
        };
        let other_query = if first.is_call() {
            skipped("a gRPC call has no query")
        } else {
            mismatch(
                "request with a parameter added to its query",
                first.with_other_query(),
                fresh()?.with_other_query(),
            )
        };
        let missing_key = match template.without_key() {
            Some(request) => Task::MissingKey(once("request without a key", request)),
            None => not_testable("the key is in a field, and only a header is left out"),
        };
        let malformed = template.with_key(template.key_format.malformed()?)?;
        let hang_up = Task::HangUp {
            abandoned: once("request whose client hangs up", abandoned.clone()),
            retry: Step {
                times: 3,
                ..once("retry after the hang-up", abandoned)
            },
            is_detached: rule.map(|rule| rule.execute_timeout().is_some()),
        };
        let failing = options
            .failing
            .as_deref()
            .map(|command| Template::new(command, options, config))
            .transpose();
        let failing = failing.map_err(|why| format!("--failing: {why}"))?;
        let mut later = vec![
            (Check::OtherBody, other_body),
            (Check::OtherQuery, other_query),
            (Check::MissingKey, missing_key),
            (
                Check::MalformedKey,
                Task::MalformedKey(Step {
                    times: 2,
                    ..once("request with an overlong key", malformed)
                }),
            ),
            (
                Check::OtherCaller,
                other_caller(&first, options).map_err(|why| format!("--other-caller: {why}"))?,
            ),
            (
                Check::SecondProxy,
                second_proxy(template, &first, options).map_err(|why| format!("--also: {why}"))?,
            ),
            (Check::HangUp, hang_up),
            (
                Check::Race,
                Task::Race(Step {
                    times: options.concurrency.into(),
                    ..once("request of the race", fresh()?)
                }),
            ),
            (Check::ServerError, server_error(failing.as_ref())?),
        ];
        for (check, task) in &mut later {
            let by_hand = options.skip.contains(check).then_some("left out by --skip");
            if let Some(why) = by_hand.or_else(|| rule::lets_run(rule?, *check)) {
                *task = skipped(why);
            }
        }
        let new_key = once("request with a new key", fresh()?);
        Ok(Self {
            retry: Step {
                times: 2,
                ..once("retry", first.clone())
            },
            first: once("first request", first),
            new_key,
            later,
            key_places: template.key_places(),
            failing_key_places: failing
                .map(|failing| failing.key_places())
                .unwrap_or_default(),
        })
    }

    /// Each check with its requests, or with the reason why it has none.
    pub fn checks(&self) -> Vec<(Check, Vec<&Step>, Option<&str>)> {
        let mut checks = vec![
            (Check::Retry, vec![&self.first, &self.retry], None),
            (Check::NewKey, vec![&self.new_key], None),
        ];
        for (check, task) in &self.later {
            let reason = if let Task::Nothing(outcome) = task {
                Some(outcome.detail.as_str())
            } else {
                None
            };
            checks.push((*check, task.steps(), reason));
        }
        checks
    }

    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.checks().into_iter().flat_map(|(_, steps, _)| steps)
    }

    /// Assumes that every request runs.
    pub fn most_executions(&self) -> usize {
        self.steps().map(|step| step.times).sum()
    }
}

fn other_caller(first: &Request, options: &Options) -> Result<Task, String> {
    if options.other_caller.is_empty() {
        return Ok(skipped("needs --other-caller"));
    }
    let mut given = ClientRequest::default();
    for value in &options.other_caller {
        for line in String::from_utf8_lossy(&curl::content(value)?)
            .lines()
            .filter(|line| !line.trim().is_empty())
        {
            given.header(line).ok_or("expected 'name: value'")?;
        }
    }
    let headers: HeaderMap = header_map(&given.headers)?;
    if headers.iter().any(|(name, _)| {
        first
            .headers
            .get(name)
            .and_then(|own| own.to_str().ok())
            .is_some_and(|own| Some(own) == first.key.as_deref())
    }) {
        return Err("the other caller must use the same key".to_owned());
    }
    let request = first.with_headers(headers);
    if request.headers == first.headers {
        return Err("this is the caller of --curl; expected another one".to_owned());
    }
    Ok(Task::OtherCaller(once("other caller's request", request)))
}

fn second_proxy(template: &Template, first: &Request, options: &Options) -> Result<Task, String> {
    if options.also.is_empty() {
        return Ok(skipped("needs --also"));
    }
    if first.is_call() {
        return Ok(not_testable(
            "a gRPC call would reach the other proxy with another authority",
        ));
    }
    let step = |address: &String| {
        Ok(once(
            "retry at another proxy",
            template.through(first, address, options.timeout)?,
        ))
    };
    options
        .also
        .iter()
        .map(step)
        .collect::<Result<_, _>>()
        .map(Task::SecondProxy)
}

fn server_error(failing: Option<&Template>) -> Result<Task, String> {
    let Some(template) = failing else {
        return Ok(skipped("needs --failing and --count"));
    };
    Ok(Task::ServerError(once(
        "failing request",
        template.with_fresh_key()?,
    )))
}
