//! The IDs under which 0.12.0 has stored an accepted change: digests of its messages.
//!
//! These texts are a stored format, and no user reads them. Never edit them.

use envoy_templates::scope_parts;
use idempotency::config::{CertificateField, Config, Rule, Scope, ScopePart};
use idempotency_check::change::{Change, ChangeKind};

use super::digest;

const RESULTS_OF_OTHER_KEY: [&str; 3] = [
    "run again",
    "run again, or get 400",
    "get 400, or run again if they have a different key in the new source",
];
const WITHOUT_ENCRYPTION: &str = "without protect (the setting for encryption), the filter can't read the encrypted \
    records, so their retries would get 422";

/// Returns each ID that 0.12.0 may have given this change from `old` to `new`.
pub fn ids(change: &Change, old: &Config, new: &Config) -> Vec<String> {
    if change.kind == ChangeKind::HashKey && new.protect.is_none() {
        return vec![digest(WITHOUT_ENCRYPTION.as_bytes())];
    }

    let is_old = |rule: &&Rule| change.rule_names.first() == Some(&rule.name);
    let before = old.enforced_rules().find(is_old);
    let after = change.rule.and_then(|index| new.rules.get(index));
    let Some((before, after)) = before.zip(after) else {
        return Vec::new();
    };

    let id = |what: &str, result: &str| {
        let text = format!(
            "requests of rule {} would get another {what}, so retries of earlier requests would {result}{}",
            before.name,
            spelled(&after.scope)
        );
        digest(text.as_bytes())
    };
    if change.kind == ChangeKind::Scope {
        vec![id(&both_scopes(before, after), "run again")]
    } else if change.kind == ChangeKind::Namespace {
        vec![id("namespace", "run again")]
    } else if change.kind == ChangeKind::Key {
        RESULTS_OF_OTHER_KEY.map(|result| id("key", result)).into()
    } else {
        Vec::new()
    }
}

fn both_scopes(old: &Rule, new: &Rule) -> String {
    let [before, after] = [old, new].map(named);

    if before == after {
        "scope".to_owned()
    } else {
        format!("scope ({after} in place of {before})")
    }
}

fn named(rule: &Rule) -> String {
    let name = |part: &ScopePart| match part {
        ScopePart::Header(name) => name.clone(),
        ScopePart::Authorization => "authorization".to_owned(),
        ScopePart::JwtClaim { claim, .. } => format!("the claim {claim}"),
        ScopePart::PeerCertificate(_) => "the client's certificate".to_owned(),
        ScopePart::Property(path) => path.join("."),
        ScopePart::Constant(_) => "a constant".to_owned(),
        ScopePart::Cookie(name) => format!("the cookie {name}"),
    };

    match scope_parts(rule) {
        [] => "shared".to_owned(),
        parts => Vec::from_iter(parts.iter().map(name)).join(" + "),
    }
}

fn spelled(scope: &Scope) -> String {
    let spell = |part: &ScopePart| match part {
        ScopePart::Header(name) => format!("Header({name:?})"),
        ScopePart::Authorization => "Authorization".to_owned(),
        ScopePart::JwtClaim {
            claim,
            metadata_key,
        } => format!("JwtClaim {{ claim: {claim:?}, metadata_key: {metadata_key:?} }}"),
        ScopePart::PeerCertificate(CertificateField::UriSan) => "PeerCertificate(UriSan)".into(),
        ScopePart::PeerCertificate(CertificateField::Subject) => "PeerCertificate(Subject)".into(),
        ScopePart::PeerCertificate(CertificateField::Sha256) => "PeerCertificate(Sha256)".into(),
        ScopePart::Property(path) => format!("Property({path:?})"),
        ScopePart::Constant(text) => format!("Constant({text:?})"),
        ScopePart::Cookie(name) => format!("Cookie({name:?})"),
    };

    match scope {
        Scope::Shared => "Shared".to_owned(),
        Scope::Parts(parts) => {
            let parts = Vec::from_iter(parts.iter().map(spell));
            format!("Parts([{}])", parts.join(", "))
        }
    }
}
