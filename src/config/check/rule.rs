//! Builds a rule from its merged settings.

use std::rc::Rc;
use std::time::Duration;

use super::key_age::key_memory;
use crate::config::checked::{Execution, Rule};
use crate::config::event_streams::EventStreams;
use crate::config::grpc::{GrpcCalls, GrpcPolicy};
use crate::config::key_source::{KeyPart, KeySource};
use crate::config::labels::Labels;
use crate::config::matcher::{Matcher, PathMatcher};
use crate::config::reader::field::Field;
use crate::config::reader::value::SizeLimit;
use crate::config::refusals::Refusals;
use crate::config::settings::{
    ExecutionKind, KeyFormat, KeyPolicy, MarkKeys, MatchSettings, Mode, OnAbandoned, OnFailure,
    PathSettings, RuleSettings, SharedSettings, Unprotectable, in_rule,
};
use crate::config::statuses::StatusRules;
use crate::encoding::json_pointer::Pointer;
use crate::http::grpc::Code;
use crate::http::protocol::KEYED_METHODS;

/// Builds a rule from its merged settings. Returns `None` if one is missing or invalid, which has
/// been reported already.
pub(super) fn build_rule(RuleSettings { own, shared, .. }: &RuleSettings) -> Option<Rule> {
    let (kind, _) = shared.execution.effective()?;
    let execution = match kind {
        ExecutionKind::Inline => Execution::Inline,
        ExecutionKind::Detached | ExecutionKind::DetachedDirect => Execution::Detached {
            timeout: shared.execute_timeout.value()?,
        },
    };
    let on_abandoned = on_abandoned(shared, execution)?;
    let respond_timeout = match execution {
        Execution::Inline => None,
        Execution::Detached { timeout } => shared
            .respond_timeout
            .value()
            .filter(|respond| *respond < timeout),
    };
    let wait_for_service = match execution {
        Execution::Inline => Duration::ZERO,
        Execution::Detached { timeout } => {
            let wait = shared.wait_for_service.value()?;
            let limit = respond_timeout.unwrap_or(timeout);
            // A wait from `defaults` may be too long for this rule.
            if wait < limit { wait } else { limit * 2 / 3 }
        }
    };

    let (max_request_body_bytes, upload_deadline) = match shared.max_request_body_bytes.value()? {
        SizeLimit::Bytes(bytes) => (bytes, None),
        SizeLimit::Unlimited => {
            let deadline = shared.body_deadline.given().map(|(deadline, _)| *deadline);
            (u64::MAX, deadline)
        }
    };

    let grpc = shared.grpc.value()?;
    let key = shared.key.get()?;
    let format = key.format.value()?;
    let key_not_before = key
        .not_before
        .value()
        .filter(|_| format == KeyFormat::Uuid7);
    let key_from = key_sources(shared).to_vec();
    let key_pointers = body_pointers(&key_from);
    let (fingerprint, fingerprint_previous) = shared.fingerprint.get()?.checked()?;

    let scope = shared.scope.value()?;

    let mode = shared.mode.value()?;
    let mut matcher = build_matcher(own.r#match.get()?)?;
    if mode == Mode::Off {
        matcher.path = matcher.path.into_strict();
    } else if let Some(wide) = matcher.path.widened() {
        matcher.narrow_path = Some(std::mem::replace(&mut matcher.path, wide));
    }

    Some(Rule {
        name: own.name.value()?,
        matcher,
        regexes: Rc::default(),
        mode,
        header: shared.header.value()?,
        key: KeyPolicy {
            max_length: key.max_length.value()?,
            format,
            syntax: key.syntax.value()?,
        },
        key_not_before,
        key_memory: key_memory(shared)?,
        key_from,
        key_pointers,
        missing_key: shared.missing_key.value()?,
        require_caller: shared.require_caller.value()?,
        grpc: if grpc == GrpcPolicy::Pass {
            Unprotectable::Pass
        } else {
            Unprotectable::Reject
        },
        grpc_calls: if grpc == GrpcPolicy::Protect {
            Some(grpc_calls(shared)?)
        } else {
            None
        },
        event_streams: shared.event_streams.get().map(|streams| EventStreams {
            last_event: streams.last_event.value(),
        }),
        mcp: shared.mcp.value()?,
        upgrade: shared.upgrade.value()?,
        namespace: shared.namespace.value()?,
        mark_keys: if scope.has_credential() {
            shared.mark_keys.value()?
        } else {
            MarkKeys::None
        },
        scope,
        max_scope_length: shared.max_scope_length.value()?,
        fingerprint,
        fingerprint_previous,
        body_timeout: shared.body_timeout.value()?,
        body_deadline: shared.body_deadline.value()?,
        upload_deadline,
        max_request_body_bytes,
        max_response_body_bytes: shared.max_response_body_bytes.value()?,
        lock_ttl: shared.lock_ttl.value()?,
        record_ttl: shared.record_ttl.value()?,
        failed_ttl: shared.failed_ttl.value()?,
        statuses: StatusRules::new(
            shared.replay_statuses.get()?,
            shared.release_statuses.get()?,
            shared.release_statuses.given().is_some(),
        ),
        on_failure: shared.on_failure.value()?,
        on_unknown: shared.on_unknown.value()?,
        on_abandoned,
        in_flight: shared.in_flight.value()?,
        wait_timeout: shared.wait_timeout.value()?,
        trust_route_retries: shared.trust_route_retries.value()?,
        execution,
        is_direct: matches!(kind, ExecutionKind::DetachedDirect),
        respond_timeout,
        wait_for_service,
        labels: Labels::from_settings(shared.labels.get()?),
        commit: shared.commit.value()?,
        replay_header: shared.replay_header.value()?,
        drop_response_headers: shared.drop_response_headers.value()?,
        keep_response_headers: shared.keep_response_headers.value()?,
        refusals: build_refusals(shared)?,
        control: if shared.control.is_absent() {
            None
        } else {
            Some(shared.control.get()?.checked()?)
        },
        not_processed: if shared.not_processed.is_absent() {
            None
        } else {
            Some(shared.not_processed.get()?.checked()?)
        },
    })
}

/// Returns the rule's `on_abandoned`. Unless it is given, an inline rule with `on_unknown: release`
/// takes over, because its user has asked for a second attempt. A detached rule retains even then:
/// if the client has left, the record is the only trace of the execution.
fn on_abandoned(rule: &SharedSettings, execution: Execution) -> Option<OnAbandoned> {
    let (on_abandoned, given_at) = rule.on_abandoned.effective()?;
    let allows_second_attempt =
        matches!(execution, Execution::Inline) && rule.on_unknown.value()? == OnFailure::Release;

    if allows_second_attempt && given_at.is_none() {
        Some(OnAbandoned::Takeover)
    } else {
        Some(*on_abandoned)
    }
}

fn build_refusals(rule: &SharedSettings) -> Option<Refusals> {
    let statuses = rule.statuses.get()?.checked()?;
    let cors = if rule.cors.is_absent() {
        None
    } else {
        Some(rule.cors.get()?.checked()?)
    };

    Some(Refusals {
        statuses,
        cors,
        formats: rule.refusals.value()?,
    })
}

/// The rule's `key.from`; empty if the key is in `header`.
pub(super) fn key_sources(rule: &SharedSettings) -> &[KeySource] {
    let Some((sources, at)) = rule.key.get().and_then(|key| key.from.given()) else {
        return &[];
    };

    // The rule's own header wins over the `key.from` of `defaults`.
    let has_own_header = rule.header.given_at().is_some_and(in_rule);
    if has_own_header && !in_rule(at) {
        &[]
    } else {
        sources
    }
}

fn body_pointers(sources: &[KeySource]) -> Vec<Pointer> {
    let mut pointers = Vec::new();
    for part in sources.iter().flat_map(|source| &source.0) {
        if let KeyPart::Body(pointer) = part {
            pointers.push(pointer.clone());
        }
    }
    pointers
}

fn grpc_calls(rule: &SharedSettings) -> Option<GrpcCalls> {
    Some(GrpcCalls {
        end_timeout: rule.grpc_end_timeout.value()?,
        replay: except_given_in(&rule.grpc_replay_statuses, &rule.grpc_release_statuses)?,
        release: except_given_in(&rule.grpc_release_statuses, &rule.grpc_replay_statuses)?,
    })
}

/// Returns the sorted codes of `list`, except those that the user has put into `other`. So an
/// explicit status wins over the other list's default. One that the user has put into both is
/// refused by `check_grpc`.
fn except_given_in(list: &Field<Vec<Code>>, other: &Field<Vec<Code>>) -> Option<Vec<Code>> {
    let mut codes = list.value()?;
    if let Some((written, _)) = other.given() {
        codes.retain(|code| !written.contains(code));
    }
    codes.sort_unstable();
    Some(codes)
}

fn build_matcher(settings: &MatchSettings) -> Option<Matcher> {
    let path = if settings.path.is_absent() {
        PathMatcher::Any
    } else {
        build_path_matcher(settings.path.get()?)?
    };
    let hosts = settings.hosts.value().unwrap_or_default();
    let keyed_methods = match settings.methods.given() {
        Some(_) => Vec::new(),
        None => KEYED_METHODS.map(str::to_owned).into(),
    };

    Some(Matcher {
        methods: settings.methods.value()?,
        keyed_methods,
        hosts,
        path,
        narrow_path: None,
    })
}

/// Takes whichever of `exact`, `prefix` and `regex` is set. The reader has refused a path with
/// several.
fn build_path_matcher(path: &PathSettings) -> Option<PathMatcher> {
    let exact = path.exact.value().map(PathMatcher::Exact);
    let prefix = path.prefix.value().map(PathMatcher::Prefix);
    exact
        .or(prefix)
        .or_else(|| path.regex.value().map(PathMatcher::Regex))
}
