//! Every request that a run may send. The checks send only these, so the stated bound and
//! `--dry-run` hold.

use idempotency::config::{Config, Rule, ScopePart};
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
    /// Where the fresh keys of `--failing` go, in words.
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
    OtherCaller {
        /// The first request, sent by the other caller.
        step: Step,
        /// Takes the place of `step`, unless the server refuses its key.
        non_random: Option<Box<SharedKey>>,
    },
    SecondProxy(Vec<Step>),
    HangUp {
        abandoned: Step,
        retry: Step,
        /// Whether the rule is detached, if there is one.
        is_detached: Option<bool>,
    },
    Race(Step),
    ServerError(Step),
    /// The check sends nothing, and has this outcome.
    Nothing(Outcome),
}

/// The requests of two callers with one new key.
pub struct SharedKey {
    pub first: Step,
    pub other: Step,
}

impl Task {
    pub fn steps(&self) -> Vec<&Step> {
        match self {
            Self::Mismatch { changed, control } => vec![changed, control],
            Self::HangUp {
                abandoned, retry, ..
            } => vec![abandoned, retry],
            Self::OtherCaller { step, non_random } => {
                let pair = non_random
                    .iter()
                    .flat_map(|pair| [&pair.first, &pair.other]);
                pair.chain([step]).collect()
            }
            Self::Replayed(step)
            | Self::MissingKey(step)
            | Self::MalformedKey(step)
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

fn repeated(times: usize, label: &'static str, request: Request) -> Step {
    Step {
        label,
        times,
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
    /// Prepares the requests of every check, or the reason why a check sends none.
    pub fn new(
        template: &Template,
        options: &Options,
        config: Option<&Config>,
    ) -> Result<Self, String> {
        if options.skip.contains(&Check::Retry) || options.skip.contains(&Check::NewKey) {
            return Err("--skip: the other checks need retry and new-key".to_owned());
        }

        let rule = template.rule.as_deref();
        let first = template.with_fresh_key()?;
        let abandoned = template.with_fresh_key()?;

        let other_body = other_body(template, &first)?;
        let other_query = other_query(template, &first)?;
        let missing_key = missing_key(template);
        let malformed = template.with_key(template.key_format.malformed()?)?;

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
                Task::MalformedKey(repeated(2, "request with an overlong key", malformed)),
            ),
            (
                Check::OtherCaller,
                other_caller(template, &first, options)
                    .map_err(|why| format!("--other-caller: {why}"))?,
            ),
            (
                Check::SecondProxy,
                second_proxy(template, &first, options).map_err(|why| format!("--also: {why}"))?,
            ),
            (Check::HangUp, hang_up(abandoned, rule)),
            (Check::Race, race(template, options)?),
            (Check::ServerError, server_error(failing.as_ref())?),
        ];
        skip_unwanted(&mut later, options, rule);

        let new_key = once("request with a new key", template.with_fresh_key()?);
        Ok(Self {
            retry: repeated(2, "retry", first.clone()),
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

    /// The most executions that the plan can cause, which is if every request runs.
    pub fn most_executions(&self) -> usize {
        self.steps().map(|step| step.times).sum()
    }
}

/// Replaces the task of each check that `--skip` names, or that the rule makes pointless.
fn skip_unwanted(tasks: &mut [(Check, Task)], options: &Options, rule: Option<&Rule>) {
    for (check, task) in tasks {
        if options.skip.contains(check) {
            *task = skipped("left out by --skip");
        } else if let Some(rule) = rule
            && let Some(why) = rule::reason_to_skip(rule, *check)
        {
            *task = skipped(why);
        }
    }
}

fn mismatch(label: &'static str, changed: Request, control: Request) -> Task {
    Task::Mismatch {
        changed: once(label, changed),
        control: once("changed request with a new key", control),
    }
}

/// Plans the `other-body` check. It expects a refusal, or a replay if the rule's fingerprint
/// ignores the added field.
fn other_body(template: &Template, first: &Request) -> Result<Task, String> {
    const LABEL: &str = "request with a field added to its body";

    let changed = first.with_other_body();
    let control = template.with_fresh_key()?.with_other_body();
    let Some((changed, control)) = changed.zip(control) else {
        let why = if first.is_call() {
            "only an uncompressed protobuf message can be changed without harm"
        } else {
            "only a JSON object or a form can be changed without harm"
        };
        return Ok(not_testable(why));
    };

    if template.rule.as_deref().is_some_and(rule::ignores_probe) {
        return Ok(Task::Replayed(once(LABEL, changed)));
    }

    Ok(mismatch(LABEL, changed, control))
}

fn other_query(template: &Template, first: &Request) -> Result<Task, String> {
    if first.is_call() {
        return Ok(skipped("a gRPC call has no query"));
    }

    Ok(mismatch(
        "request with a parameter added to its query",
        first.with_other_query(),
        template.with_fresh_key()?.with_other_query(),
    ))
}

fn missing_key(template: &Template) -> Task {
    match template.without_key() {
        Some(request) => Task::MissingKey(once("request without a key", request)),
        None => not_testable("the key is in a field, and only a header is left out"),
    }
}

/// Plans the `other-caller` check: the first request with the headers of `--other-caller`.
fn other_caller(template: &Template, first: &Request, options: &Options) -> Result<Task, String> {
    const LABEL: &str = "other caller's request";

    if options.other_caller.is_empty() {
        return Ok(skipped("needs --other-caller"));
    }

    let mut given = ClientRequest::default();
    for value in &options.other_caller {
        let lines = curl::literal_or_text(value)?;
        for line in lines.lines().filter(|line| !line.trim().is_empty()) {
            curl::check_room_for_header(given.headers.len())?;
            given
                .add_header_line(line)
                .ok_or("expected 'name: value'")?;
        }
    }

    let headers: HeaderMap = header_map(&given.headers)?;
    let carries_idempotency_key = |name| {
        let value = first
            .headers
            .get(name)
            .and_then(|value| value.to_str().ok());
        value.is_some() && value == first.key.as_deref()
    };
    // A given header replaces that of the first request, so none may be the one with the key.
    if headers.keys().any(carries_idempotency_key) {
        return Err("the other caller must use the same key".to_owned());
    }

    let request = first.with_headers(headers.clone());
    if request.headers == first.headers {
        return Err("this is the caller of --curl; expected another one".to_owned());
    }

    let mut non_random = None;
    if needs_non_random_key(template, &headers) {
        let own = template.with_key(template.key_format.fresh_non_random()?)?;
        non_random = Some(Box::new(SharedKey {
            other: once(LABEL, own.with_headers(headers)),
            first: once("first caller's request", own),
        }));
    }
    Ok(Task::OtherCaller {
        step: once(LABEL, request),
        non_random,
    })
}

/// Whether the filter may refuse a random key from the caller with these headers, and accept another
/// key. Such a key costs an execution, so other callers reuse the first request's key.
fn needs_non_random_key(template: &Template, other_caller: &HeaderMap) -> bool {
    let mut parts = other_caller
        .keys()
        .map(|name| ScopePart::Header(name.to_string()));
    let has_credential = parts.any(|part| part.is_credential());

    has_credential && template.rule.as_deref().is_none_or(rule::can_avoid_mark)
}

/// Plans the `second-proxy` check: the first request once for each address of `--also`.
fn second_proxy(template: &Template, first: &Request, options: &Options) -> Result<Task, String> {
    if options.also.is_empty() {
        return Ok(skipped("needs --also"));
    }
    if first.is_call() {
        return Ok(not_testable(
            "a gRPC call would reach the other proxy with another authority",
        ));
    }

    let mut steps = Vec::new();
    for address in &options.also {
        let request = template.readdress(first, address, options.timeout)?;
        steps.push(once("retry at another proxy", request));
    }

    Ok(Task::SecondProxy(steps))
}

fn hang_up(abandoned: Request, rule: Option<&Rule>) -> Task {
    Task::HangUp {
        abandoned: once("request whose client hangs up", abandoned.clone()),
        retry: repeated(3, "retry after the hang-up", abandoned),
        is_detached: rule.map(|rule| rule.execute_timeout().is_some()),
    }
}

fn race(template: &Template, options: &Options) -> Result<Task, String> {
    let request = template.with_fresh_key()?;
    Ok(Task::Race(repeated(
        options.concurrency.into(),
        "request of the race",
        request,
    )))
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
