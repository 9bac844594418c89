//! Runs a request through the filter, with each answer that the store may give.

use std::rc::Rc;
use std::time::Duration;

use envoy_yaml::InputError;
use idempotency::config::{Config, Mode, OnAbandoned, Rule, StoreConfig, shown};
use idempotency::record::Reason;
use idempotency::record::codec::ResponseEncoder;
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::grpc::is_call;
use idempotency::request::key::hex;
use idempotency::request::policy::{Bypass, Coverage, protocol_bypass};
use idempotency::store::redis::{self, Operation};
use idempotency::store::{Claim, ClaimReply, FirstRequest, StoreError, WriteReply};
use idempotency::worker::Worker;
use idempotency::worker::host::StreamId;
use idempotency_grpc as grpc;

use crate::covered::{self, Covered};
use crate::explanation::{Answer, Claimed, Explanation, Verdict};
use crate::outcomes::outcomes;
use crate::proxy::{Actions, Proxy};
use crate::refusal::Refusal;
use crate::request::Request;
use crate::rules::{check_rules, why_bypassed};

/// Runs the request through the filter, and builds the report on what happened to it.
pub fn explain(
    config: &Config,
    request: &Request,
    is_route_detached: Option<bool>,
) -> Result<Explanation, InputError> {
    let config = &Config {
        // Only Envoy has the encryption keys, and the decision doesn't depend on them.
        protect: None,
        ..config.clone()
    };
    let (actions, claim) = simulate(config, request, None)?;

    let (rule, bypass) = match request.coverage(&config.rules, &request.route) {
        Coverage::Covered(rule) if is_call(rule, &request.headers) => (Some(rule), None),
        Coverage::Covered(rule) => (Some(rule), protocol_bypass(&request.headers)),
        Coverage::Bypass(bypass) => (None, Some(bypass)),
        Coverage::Misconfigured => (None, None),
    };

    let verdict = if claim.is_some() {
        Verdict::Claims
    } else if let Some(reply) = &actions.reply {
        // A refusal in a custom format may lack the `detail`, so get it as problem details too.
        let (plain, _) = simulate(&with_problem_details(config), request, None)?;
        Verdict::Refused {
            reply: Refusal::explained_by(reply, plain.reply.as_ref().unwrap_or(reply)),
        }
    } else {
        bypassed_verdict(rule.map(Rc::as_ref), bypass)
    };

    let covering_rule = if bypass.is_none() { rule } else { None };
    let mut report = Explanation {
        rules: check_rules(config, request),
        verdict,
        covered: covering_rule.map(|rule| Covered::new(config, rule, request)),
        claim: claim.as_ref().map(|claim| shown_claim(config, claim)),
        answers: Vec::new(),
        upstream_answers: Vec::new(),
    };

    if let Some(rule) = covering_rule
        && let Some(claim) = &claim
    {
        if rule.mode == Mode::Enforce {
            report.answers = simulate_store_replies(config, rule, request, claim)?;
        }
        report.upstream_answers = outcomes(rule, &request.headers);

        if let Some(covered) = &mut report.covered
            && falls_back(config, rule, request)?
        {
            let execution = &mut covered.terms.execution;
            *execution = if is_route_detached == Some(false) {
                "inline, because its route is not detached".to_owned()
            } else if config.execute_if.is_empty() {
                "inline, because this request can't be detached".to_owned()
            } else {
                format!("inline, unless the request meets execute_if: then {execution}")
            };
        }
    }
    Ok(report)
}

/// Whether the worker runs the request inline, although its rule is enforced and detached.
fn falls_back(config: &Config, rule: &Rule, request: &Request) -> Result<bool, InputError> {
    if rule.mode != Mode::Enforce || rule.execute_timeout().is_none() {
        return Ok(false);
    }

    let granted = Ok(ClaimReply::Claimed { attempt: 1 });
    let (actions, _) = simulate(config, request, Some(granted))?;
    Ok(actions.execution.is_none() && actions.is_resumed)
}

/// The verdict on a request that is neither claimed nor refused.
fn bypassed_verdict(rule: Option<&Rule>, bypass: Option<Bypass>) -> Verdict {
    let is_shadow = rule.is_some_and(|rule| rule.mode == Mode::Shadow);
    if is_shadow && bypass.is_none() {
        return Verdict::Bypassed {
            why: "shadow",
            text: "the rule is in shadow mode: the request passes, and what enforce would have refused is counted",
        };
    }

    // A covered request that is neither claimed nor refused has no key.
    let bypass = bypass.unwrap_or(Bypass::NoKey);
    Verdict::Bypassed {
        why: bypass.as_str(),
        text: why_bypassed(bypass),
    }
}

/// Copies the configuration without its custom formats, so that refusals are problem details.
fn with_problem_details(config: &Config) -> Config {
    let plain = |rule: &Rule| Rule {
        refusals: rule.refusals.without_formats(),
        ..rule.clone()
    };
    let rules = config.rules.iter().map(|rule| plain(rule).into()).collect();
    Config {
        rules,
        refusals: config.refusals.without_formats(),
        ..config.clone()
    }
}

/// Runs the request through a new worker, and returns the worker's actions and its claim, if any.
/// The store replies to the claim with `answer`; with `None`, the claim stays unanswered.
fn simulate(
    config: &Config,
    request: &Request,
    answer: Option<Result<ClaimReply, StoreError>>,
) -> Result<(Actions, Option<Claim>), InputError> {
    let proxy = Proxy {
        request,
        actions: Actions::default(),
    };
    let mut worker = Worker::with_remote_store(proxy, config.clone(), "none")
        .map_err(|error| InputError(error.to_string()))?;

    let end_of_stream = request.body.is_empty();
    let (_, exchange) = worker.on_request_head(StreamId(1), end_of_stream);
    if !end_of_stream && let Some(exchange) = exchange {
        worker.on_request_body(exchange, request.body.len(), true);
    }

    let store_request = worker.next_request();
    if let Some(store_request) = &store_request
        && let Some(answer) = answer
    {
        let answer = match (&store_request.operation, answer) {
            (
                Operation::Claim(Claim { mark: Some(_), .. }),
                Ok(ClaimReply::Claimed { attempt }),
            ) => redis::Answer::ClaimedWithMark { attempt },
            (_, answer) => redis::Answer::Claim(answer),
        };
        worker.on_store_answer(store_request.ticket, answer);
        // Reports that no internal redirect led to the record.
        if let Some(store_request) = worker.next_request() {
            worker.on_store_answer(
                store_request.ticket,
                redis::Answer::Write(Ok(WriteReply::Applied)),
            );
        }
    }

    let claim = store_request.and_then(|store_request| match store_request.operation {
        Operation::Claim(claim) => Some(claim),
        Operation::Write(..)
        | Operation::Probe(..)
        | Operation::Mark(..)
        | Operation::LookUp(..) => None,
    });
    Ok((std::mem::take(&mut worker.host().actions), claim))
}

fn shown_claim(config: &Config, claim: &Claim) -> Claimed {
    let redis_key = match &config.store {
        StoreConfig::Redis(redis) => Some(Operation::Claim(claim.clone()).key(&redis.key_prefix)),
        StoreConfig::SharedData(_) => None,
    };
    Claimed {
        store_key: claim.key.hex(),
        log_key: claim.key.short_hex().as_str().to_owned(),
        redis_key,
        fingerprint: hex(claim.terms.fingerprint.bytes()),
    }
}

/// Simulates the request for each possible reply of the store, and describes what the client gets.
fn simulate_store_replies(
    config: &Config,
    rule: &Rule,
    request: &Request,
    claim: &Claim,
) -> Result<Vec<Answer>, InputError> {
    let mut answers = Vec::new();
    for (record, reply) in possible_replies(config, rule, request, claim) {
        let (actions, _) = simulate(config, request, Some(reply))?;
        answers.push(Answer {
            record,
            answer: what_happens(rule, &actions),
        });
    }
    Ok(answers)
}

/// Lists the store's possible replies to `claim`, each with the report's name for that case.
fn possible_replies(
    config: &Config,
    rule: &Rule,
    request: &Request,
    claim: &Claim,
) -> Vec<(&'static str, Result<ClaimReply, StoreError>)> {
    let fingerprint = claim.terms.fingerprint;
    let mut other_bytes = *fingerprint.bytes();
    other_bytes[0] ^= 1;
    let other_fingerprint = Fingerprint::from_bytes(other_bytes);

    let (completed, response) = sample_response(is_call(rule, &request.headers));
    let response = response.unwrap_or_default();
    let in_flight = ClaimReply::InFlight {
        fingerprint,
        elapsed: Duration::ZERO,
        remaining: rule.lock_ttl,
    };
    let abandoned = match rule.on_abandoned {
        OnAbandoned::Takeover => ClaimReply::Claimed { attempt: 2 },
        OnAbandoned::Retain => ClaimReply::Abandoned {
            fingerprint,
            request: String::new(),
        },
    };

    let mut cases = vec![
        ("no record", Ok(ClaimReply::Claimed { attempt: 1 })),
        ("in flight, with a valid lease", Ok(in_flight)),
        ("abandoned: its lease has expired", Ok(abandoned)),
        (
            completed,
            Ok(ClaimReply::Completed {
                fingerprint,
                response: response.clone(),
            }),
        ),
        (
            "failed",
            Ok(ClaimReply::Failed {
                fingerprint,
                reason: Reason::Status(500),
                request: String::new(),
            }),
        ),
        (
            "that of a different request",
            Ok(ClaimReply::Completed {
                fingerprint: other_fingerprint,
                response,
            }),
        ),
        ("the store gives no answer", Err(StoreError::Unavailable)),
    ];
    if claim.mark.is_some() {
        let first = FirstRequest::Ended {
            status: 201,
            request: String::new(),
        };
        cases.push((
            "paid with another credential",
            Ok(ClaimReply::OtherCredential(first)),
        ));
    }
    if matches!(config.store, StoreConfig::SharedData(_)) {
        cases.push(("no record, and the table is full", Err(StoreError::Full)));
        cases.push((
            "no record, caller over its share",
            Err(StoreError::OverShare),
        ));
    }
    cases
}

/// Makes up a stored response that suits an HTTP request or a gRPC call. Returns the report's name
/// for that case, and the encoded response.
fn sample_response(is_call: bool) -> (&'static str, Option<Vec<u8>>) {
    if !is_call {
        let response = ResponseEncoder::begin(201, [], None).map(ResponseEncoder::finish);
        return ("completed (with 201, say)", response);
    }

    let headers = [(&b"content-type"[..], grpc::CONTENT_TYPE.as_bytes())];
    let trailers = [(idempotency::http::grpc::STATUS.as_bytes(), &b"0"[..])];
    let response = ResponseEncoder::begin(200, headers, None)
        .and_then(|head| head.finish_with_trailers(trailers));
    ("completed (with OK, say)", response)
}

/// Describes in words what the worker did with the request after the store's reply.
fn what_happens(rule: &Rule, actions: &Actions) -> String {
    if let Some(reply) = &actions.reply {
        return Refusal::from_reply(reply).to_string();
    }

    let attempt = actions.header("x-idempotency-attempt");
    let is_protected = actions.header("idempotency-protection").is_none();
    if let Some(timeout) = actions.execution {
        let attempt = attempt.unwrap_or("1");
        let timeout = shown(timeout);
        return if is_protected {
            let remark = covered::respond_timeout_remark(rule);
            format!("executed detached as attempt {attempt}, for at most {timeout}{remark}")
        } else {
            format!("executed detached as attempt {attempt}, unprotected, for at most {timeout}")
        };
    }

    if !actions.is_resumed {
        let timeout = shown(rule.wait_timeout);
        return format!("waits for the first to end, at most {timeout}, and gets its answer");
    }

    match attempt {
        Some(attempt) => format!("forwarded with x-idempotency-attempt: {attempt}"),
        None if is_protected => "forwarded; this request gets the claim".to_owned(),
        None => "forwarded without protection, marked idempotency-protection: none".to_owned(),
    }
}
