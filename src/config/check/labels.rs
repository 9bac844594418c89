//! Checks a rule's labels against its other settings.

use super::execution::has_key_in_body;
use crate::config::fingerprint::BodyPart;
use crate::config::key_source::KeyPart;
use crate::config::labels::{LabelWord, Labels};
use crate::config::reader::problem::Problems;
use crate::config::scope::{Scope, ScopePart};
use crate::config::settings::{SharedSettings, StoreSettings};

/// Validates a rule's labels, and warns about those that its other settings leave without effect.
pub(super) fn check_labels(
    rule: &SharedSettings,
    store: Option<&StoreSettings>,
    problems: &mut Problems,
) {
    let Some((items, at)) = rule.labels.given() else {
        return;
    };

    let labels = Labels::from_settings(items);
    labels.check(at, problems);

    if !labels.is_empty() && store.is_some_and(|store| store.redis.is_absent()) {
        problems.warn(
            at,
            "has no effect with the embedded store, whose records no command can read",
        );
    }

    if labels.has(LabelWord::Caller)
        && let Some(Scope::Parts(parts)) = rule.scope.get()
        && parts.iter().any(ScopePart::is_credential)
    {
        problems.warn(
            at,
            "\"caller\" is left out: the scope is a credential, which is never a label",
        );
    }

    warn_about_unreadable_values(&labels, rule, at, problems);
}

/// Warns about each label whose value is in a part of the request that the rule doesn't read.
fn warn_about_unreadable_values(
    labels: &Labels,
    rule: &SharedSettings,
    at: &str,
    problems: &mut Problems,
) {
    let body = rule
        .fingerprint
        .get()
        .and_then(|fingerprint| fingerprint.body.get());
    let holds_body =
        body != Some(&BodyPart::Ignored) || has_key_in_body(rule) || rule.mcp.get() == Some(&true);

    for value in &labels.values {
        let why = match value.from {
            KeyPart::Body(_) if !holds_body => {
                "the rule doesn't read the body, since fingerprint.body is false"
            }
            KeyPart::Protobuf(_) if !rule.protects_calls() => {
                "a protobuf field needs \"grpc\": \"protect\""
            }
            KeyPart::Header(_)
            | KeyPart::Query(_)
            | KeyPart::Body(_)
            | KeyPart::Property(_)
            | KeyPart::Protobuf(_) => continue,
        };
        problems.warn(at, format_args!("\"{}\" is left out: {why}", value.name));
    }
}
