//! What the configuration means for settling: which records are open, and which can never get an
//! answer.
//!
//! An open record is a failed or abandoned one whose retries are refused until someone decides its
//! outcome.

use std::rc::Rc;

use idempotency::config::{self, Config, LabelWord, Mode, OnAbandoned, Rule, Scope, ScopePart};
use idempotency::record::encryption::Encryption;
use idempotency_records::locate::is_foreign;
use idempotency_records::record::{Found, State};
use idempotency_records::seal;

pub struct Rules {
    pub key_prefix: String,
    pub keys: Encryption,
    /// One for each rule whose records can't be completed.
    pub warnings: Vec<String>,
    all: Vec<Rc<Rule>>,
}

impl Rules {
    pub fn load(json: &str) -> Result<Self, String> {
        let config = config::load(json.as_bytes()).map_err(|errors| errors.to_string())?;
        let store = config
            .redis()
            .ok_or("records in Envoy's memory can't be read from outside")?;

        Ok(Self {
            key_prefix: store.key_prefix.clone(),
            keys: seal::keys(config.protect.as_ref()).map_err(|error| error.message)?,
            warnings: gaps(&config),
            all: config.rules.clone(),
        })
    }

    fn named(&self, name: &str) -> Option<&Rc<Rule>> {
        self.all.iter().find(|rule| rule.name == name)
    }

    /// Whether another application has made the record. This service would know nothing of the
    /// request, and cancel it.
    pub fn is_foreign(&self, found: &Found) -> bool {
        is_foreign(found, &self.all)
    }

    /// The record's rule, if it replays responses.
    pub fn enforced_rule(&self, found: &Found) -> Option<&Rc<Rule>> {
        self.named(&found.rule)
            .filter(|rule| rule.mode == Mode::Enforce)
    }

    /// Whether retries are refused until someone decides. A status query may make the service close
    /// the key, which would break a retry that is allowed to run: a takeover, or one under a rule
    /// that is not enforced.
    pub fn is_open(&self, found: &Found) -> bool {
        match found.state {
            // A failed record is open unless its rule exists and is not enforced.
            State::Failed { .. } => {
                self.enforced_rule(found).is_some() || self.named(&found.rule).is_none()
            }
            State::Abandoned { .. } => self
                .enforced_rule(found)
                .is_some_and(|rule| rule.on_abandoned == OnAbandoned::Retain),
            State::InFlight { .. }
            | State::Completed
            | State::Unreadable { .. }
            | State::Shadow { .. } => false,
        }
    }

    /// Whether the record is abandoned under a rule that was renamed or removed, so that nothing
    /// tells if a retry may take it over.
    pub fn is_orphan(&self, found: &Found) -> bool {
        matches!(found.state, State::Abandoned { .. }) && self.named(&found.rule).is_none()
    }
}

/// Returns a warning for each gap: an enforced rule whose records can't be completed.
pub fn gaps(config: &Config) -> Vec<String> {
    config.rules.iter().filter_map(|rule| gap(rule)).collect()
}

/// Returns a warning if the rule is enforced and its labels can't identify a request, so that no
/// answer about its records is stored.
fn gap(rule: &Rule) -> Option<String> {
    if rule.mode != Mode::Enforce {
        return None;
    }

    let parts = match &rule.scope {
        Scope::Shared => &[][..],
        Scope::Parts(parts) => parts,
    };
    let is_shared = parts
        .iter()
        .all(|part| matches!(part, ScopePart::Constant(_)));
    let has_key = rule.labels.has(LabelWord::Key);
    let has_caller = is_shared || rule.labels.has(LabelWord::Caller);

    let why = if parts.iter().any(ScopePart::is_credential) {
        "its caller is a credential, which is never a label"
    } else if !has_key && !has_caller {
        "its labels lack key and caller"
    } else if !has_key {
        "its labels lack key"
    } else if !has_caller {
        "its labels lack caller"
    } else {
        return None;
    };

    Some(format!(
        "rule {:?}: {why}, so the service is told of its records, but no answer is stored",
        rule.name
    ))
}
