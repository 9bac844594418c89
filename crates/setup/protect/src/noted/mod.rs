//! Compares the filter's settings with earlier ones that have no Envoy around them, such as those
//! that `run` has noted in the store.

mod released;
pub mod settings;

use envoy_templates::scope_parts;
use envoy_templates::starter::TWIN_SUFFIX;
use idempotency::config::{CertificateField, Config, KeyPart, Mode, Rule, ScopePart};
use idempotency_check::change::{self, Change, ChangeKind, Deployment, Version};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::lineage::Digest;

/// Earlier settings whose records may still exist.
pub struct Noted {
    pub(crate) config: Config,
    pub(crate) digest: Digest,
    /// Whether they are the ones that this service has enforced last.
    pub(crate) is_last: bool,
    pub(crate) relation: Relation,
    /// The IDs of the changes to them that the user has accepted.
    pub(crate) accepted: Vec<String>,
    /// The settings that may run after them. A plain restart with those must work.
    pub(crate) successors: Vec<Config>,
    /// What would keep another application apart, if they may be that one's.
    pub(crate) separation: Option<&'static str>,
}

/// What earlier settings are to the next ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// They share the store, and may be those of another application.
    Neighbour,
    /// They have the same upstream, and share a namespace.
    SameService,
    /// They are from the same file on the same machine.
    SameFile,
    /// This `run` has served them.
    SameProcess,
}

pub struct NotedChange {
    pub change: Change,
    /// The same for all settings that make this change to the same old ones. Stores keep it.
    pub id: String,
    /// Whether it only writes `mode: off` or `mode: shadow`.
    pub is_switch: bool,
}

/// What a change does to retries of earlier requests, for a warning after it has gone live.
pub struct Effect {
    pub id: String,
    pub text: String,
    /// The text without its advice, which may name the `successor`.
    pub fact: String,
    /// The rule that takes the requests of the earlier one.
    pub successor: Option<String>,
    /// Whether a start has it only once the user has accepted it.
    pub needs_acceptance: bool,
}

impl Noted {
    /// Settings that this process has served. `None` if they can't be read.
    pub fn served(json: &str) -> Option<Self> {
        Self::read(json, Relation::SameProcess)
    }

    pub(crate) fn read(json: &str, relation: Relation) -> Option<Self> {
        let settings = settings::without_secrets(json);
        Some(Self::new(settings::load(&settings)?, &settings, relation))
    }

    /// `config` is what `settings` say.
    pub(crate) fn new(config: Config, settings: &Value, relation: Relation) -> Self {
        Self {
            config,
            digest: Digest::of_settings(settings),
            is_last: false,
            relation,
            accepted: Vec::new(),
            successors: Vec::new(),
            separation: None,
        }
    }

    /// Lists the changes to `new` that nobody has accepted, and that none of the `latest` settings
    /// has too.
    pub(crate) fn unaccepted_changes(&self, new: &Config, latest: &[Config]) -> Vec<NotedChange> {
        let mut found = changes(&self.config, new, self.relation);
        found.retain(|change| {
            let mut ids = released::ids(&change.change, &self.config, new);
            ids.push(change.id.clone());
            !ids.iter().any(|id| self.accepted.contains(id))
        });

        for successor in self.successors.iter().chain(latest) {
            if found.is_empty() {
                break;
            }
            let known = changes(&self.config, successor, self.relation);
            found.retain(|change| known.iter().all(|known| known.id != change.id));
        }
        found
    }
}

/// Lists the changes from `old` to `new` that count under this relation.
pub fn changes(old: &Config, new: &Config, relation: Relation) -> Vec<NotedChange> {
    if relation == Relation::Neighbour && !shares_records(old, new) {
        return Vec::new();
    }

    let mut found = compare(old, new);
    found.retain(|change| counts(change, old, new, relation));

    let is_coverage = |change: &Change| change.kind == ChangeKind::Coverage;
    let mut still_uncovered = Vec::new();
    if found.iter().any(is_coverage) {
        still_uncovered = compare(old, &without_switches(old, new));
        still_uncovered.retain(is_coverage);
    }

    let identify = |change: Change| {
        let is_of_rule = |other: &Change| other.rule_names.first() == change.rule_names.first();
        let is_switch = is_coverage(&change) && !still_uncovered.iter().any(is_of_rule);

        NotedChange {
            id: id(&change, new, is_switch),
            is_switch,
            change,
        }
    };
    found.into_iter().map(identify).collect()
}

/// Says what `new` does to the retries of requests from `old`.
pub fn effects(old: &Config, new: &Config) -> Vec<Effect> {
    let effect = |NotedChange {
                      change,
                      id,
                      is_switch,
                  }| Effect {
        id,
        text: if change.kind == ChangeKind::Fingerprint {
            format!("{}: {}", change.message, change.advice)
        } else {
            change.message.clone()
        },
        successor: change.rule_names.get(1).cloned(),
        needs_acceptance: change.is_certain && !is_switch,
        fact: change.message,
    };

    let found = without_repeats(changes(old, new, Relation::SameProcess));
    found.into_iter().map(effect).collect()
}

/// Leaves out a change to the generated twin for PUT and DELETE if the rule for POST has it too. A
/// user who changes one setting needs only one of the two messages.
pub fn without_repeats(mut changes: Vec<NotedChange>) -> Vec<NotedChange> {
    let facts = |NotedChange { change, .. }: &NotedChange, suffix: &str| {
        let names = change.rule_names.iter();
        let names = names.map(|name| name.strip_suffix(suffix).unwrap_or(name).to_owned());
        let what = (change.kind, change.setting, change.is_certain);
        (Vec::from_iter(names), what)
    };
    let all: Vec<_> = changes.iter().map(|change| facts(change, "")).collect();

    changes.retain(|change| {
        let of_main_rule = facts(change, TWIN_SUFFIX);
        of_main_rule.0 == change.change.rule_names || !all.contains(&of_main_rule)
    });
    changes
}

pub fn compare(old: &Config, new: &Config) -> Vec<Change> {
    let deployment = &Deployment::without_overrides();
    let [old, new] = [old, new].map(|config| Version { config, deployment });

    change::compare(old, new)
}

pub fn key_prefix(config: &Config) -> Option<&str> {
    config.redis().map(|store| store.key_prefix.as_str())
}

/// Whether a rule of `new` has the namespace of an enforced one of `old`.
pub fn shares_records(old: &Config, new: &Config) -> bool {
    let mut namespaces = new.rules.iter().map(|rule| &rule.namespace);
    key_prefix(old) == key_prefix(new) && namespaces.any(|name| has_namespace(old, name))
}

pub fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

fn has_namespace(config: &Config, name: &str) -> bool {
    config.enforced_rules().any(|rule| rule.namespace == name)
}

fn counts(change: &Change, old: &Config, new: &Config, relation: Relation) -> bool {
    match relation {
        Relation::SameProcess => true,
        // The store that has the note has the records, however each configuration reaches it.
        Relation::SameFile | Relation::SameService => {
            change.kind != ChangeKind::Store || key_prefix(old) != key_prefix(new)
        }
        // A service may get a new address together with its new scope. Anything else is how
        // applications differ.
        Relation::Neighbour => {
            let rule = change.rule.and_then(|index| new.rules.get(index));
            let hides_records = [ChangeKind::Scope, ChangeKind::Key, ChangeKind::HashKey];

            change.is_certain
                && hides_records.contains(&change.kind)
                && rule.is_none_or(|rule| has_namespace(old, &rule.namespace))
        }
    }
}

/// `new` with each rule enforced that it has switched off or to shadow mode, or added so.
fn without_switches(old: &Config, new: &Config) -> Config {
    let was_switched = |name: &str| {
        let mut rules = old.rules.iter();
        rules.any(|rule| rule.name == name && rule.mode != Mode::Enforce)
    };

    let mut config = new.clone();
    for rule in &mut config.rules {
        if rule.mode != Mode::Enforce && !was_switched(&rule.name) {
            std::rc::Rc::make_mut(rule).mode = Mode::Enforce;
        }
    }
    config
}

/// A stored format: a change of it forgets what users have accepted. A rule's new name makes no
/// other change.
fn id(change: &Change, new: &Config, is_switch: bool) -> String {
    let successor = change.rule.and_then(|index| new.rules.get(index));
    let new_value = match (change.kind, successor) {
        (ChangeKind::Coverage, _) => json!(is_switch),
        (ChangeKind::Scope, Some(rule)) => scope_parts(rule).iter().map(scope_value).collect(),
        (ChangeKind::Namespace, Some(rule)) => json!(rule.namespace),
        (ChangeKind::Key, Some(rule)) => key_value(rule),
        (ChangeKind::Store, _) => json!(key_prefix(new)),
        _ => Value::Null,
    };
    // The setting of a lost coverage says only what has taken the requests.
    let setting = (change.kind != ChangeKind::Coverage).then_some(change.setting);

    let code = change.kind.code().name();
    let identity = json!([code, setting, change.rule_names.first(), new_value]);
    digest(identity.to_string().as_bytes())
}

fn scope_value(part: &ScopePart) -> Value {
    match part {
        ScopePart::Header(name) => json!(["header", name]),
        ScopePart::Authorization => json!(["authorization"]),
        ScopePart::JwtClaim {
            claim,
            metadata_key,
        } => json!(["jwt_claim", claim, metadata_key]),
        ScopePart::PeerCertificate(field) => {
            let field = match field {
                CertificateField::UriSan => "uri_san",
                CertificateField::Subject => "subject",
                CertificateField::Sha256 => "sha256",
            };
            json!(["peer_certificate", field])
        }
        ScopePart::Property(path) => json!(["property", path]),
        ScopePart::Constant(text) => json!(["constant", text]),
        ScopePart::Cookie(name) => json!(["cookie", name]),
    }
}

fn key_value(rule: &Rule) -> Value {
    let part = |part: &KeyPart| match part {
        KeyPart::Header(name) => json!(["header", name]),
        KeyPart::Query(name) => json!(["query", name]),
        KeyPart::Body(pointer) => json!(["body", pointer.as_str()]),
        KeyPart::Protobuf(number) => json!(["protobuf", number]),
        KeyPart::Property(path) => json!(["property", path]),
    };
    let sources = rule.key_from.iter();
    let sources: Value = sources
        .map(|source| Value::from_iter(source.0.iter().map(part)))
        .collect();

    json!([rule.header, sources])
}
