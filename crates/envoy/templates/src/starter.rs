//! The short plugin configuration that `init` writes, with which `run` starts without a file, and
//! which `make run` shows.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::time::Duration;

use askama::Template;
use idempotency::config::{LabelWord, shown};
use serde_json::Value;

use crate::blocks::Scalar;
use crate::defaults::{FAILED_TTL, RECORD_TTL, Size};
use crate::path_option::{self, Extent};
use crate::quotas::Quotas;
use crate::timeouts::Timeouts;

/// The range of `wait_timeout`.
const MIN_WAIT: Duration = Duration::from_secs(1);
const MAX_WAIT: Duration = Duration::from_mins(5);
/// A failure on Friday must still be there after a long weekend.
const TIME_TO_RESOLVE: Duration = Duration::from_hours(7 * 24);
/// Turns the name of a rule for POST into that of its twin for PUT and DELETE.
pub const TWIN_SUFFIX: &str = ".put-delete";
/// This length leaves room for a number and [`TWIN_SUFFIX`] within the 64 characters of a rule's name.
const MAX_NAME_BYTES: usize = 48;

/// A first plugin configuration for a user. Its `Display` is the YAML.
#[derive(Template)]
#[template(path = "starter/plain.yaml", escape = "none")]
pub struct Starter<'a> {
    pub head: Preamble,
    pub scope: &'a Caller,
    pub record_ttl: Duration,
    /// The limits that the user has given.
    pub timeouts: Timeouts,
    pub labels: LabelList,
    pub on_abandoned: &'static str,
    pub is_inline: bool,
    pub waits_for_service: bool,
    /// Whether the fingerprint compares bodies by value, and not byte by byte.
    pub compares_values: bool,
    pub has_grpc: bool,
    pub is_key_optional: bool,
    /// As the user wrote it.
    pub max_body: Option<&'a str>,
    /// The prefixes to cover; none for all paths.
    pub paths: &'a [String],
}

/// The rules of recipes.
#[derive(Template)]
#[template(path = "starter/recipes.yaml", escape = "none")]
pub struct Recipes {
    pub head: Preamble,
    pub rules: Vec<String>,
    pub has_apis: bool,
    pub has_detached: bool,
    pub labels: LabelList,
}

/// The setting `labels` of the defaults.
#[derive(Template)]
#[template(path = "starter/labels.yaml", escape = "none")]
pub struct LabelList {
    pub words: Vec<LabelWord>,
    /// Whether a comment offers the label `caller`.
    pub suggests_caller: bool,
}

/// The top of the file, above the rules: the sections `run` or `envoy`, and `store`. It also has
/// what the rules must know of their set-up.
#[derive(Clone, Default, Template)]
#[template(path = "starter/head.yaml", escape = "none")]
pub struct Preamble {
    /// The section `run`; empty for none.
    pub run: Vec<RunSetting>,
    /// The section `envoy`; empty for none.
    pub envoy: Vec<RunSetting>,
    /// `None` if the records are in another store.
    pub memory: Option<Memory>,
    /// The quotas in Redis.
    pub quotas: Option<Quotas>,
    /// `Some` if the settings go into the values of the Helm chart.
    pub key_prefix: Option<String>,
    pub is_shadow: bool,
    /// `None` for the default namespace.
    pub namespace: Option<String>,
    /// Such listeners may lead to different services, so the port counts in the fingerprint.
    pub has_several_listeners: bool,
    /// Whether the store may have records of `run` with flags, which compares bodies byte by byte.
    pub has_records_of_flags: bool,
    /// The headers by which the user's routes choose a cluster. They count in the fingerprint.
    pub routing_headers: Vec<String>,
}

/// The embedded store.
#[derive(Clone)]
pub struct Memory {
    pub size: Size,
    /// The comments above its size. Each may have several lines.
    pub notes: [String; 2],
}

#[derive(Clone)]
pub struct RunSetting {
    /// The comment above the setting, if not empty. It may have several lines.
    pub about: &'static str,
    pub name: &'static str,
    pub value: Value,
}

/// Who the caller is. Its text is a part of a `scope`.
#[derive(Debug, Clone)]
pub enum Caller {
    Header(String),
    Authorization,
    Cookie(String),
    /// A claim of a token that `run` verifies.
    Jwt(String),
    /// Claims that the user's own `jwt_authn` leaves under this key.
    Claims {
        names: Vec<String>,
        metadata_key: String,
    },
    Shared,
}

/// The word as a configuration has it.
pub const fn label_name(word: LabelWord) -> &'static str {
    match word {
        LabelWord::Method => "method",
        LabelWord::Path => "path",
        LabelWord::Key => "key",
        LabelWord::Caller => "caller",
        LabelWord::Error => "error",
    }
}

impl LabelList {
    /// These labels, each once.
    pub fn new(words: &[LabelWord]) -> Self {
        let mut words = words.to_vec();
        words.sort();
        words.dedup();
        Self {
            words,
            suggests_caller: false,
        }
    }

    /// The labels of a rule for payments. `settle` needs the caller. A claim is no secret, but a
    /// header may be an API key.
    fn for_payments(head: &Preamble, scope: &Caller) -> Self {
        let mut words = vec![LabelWord::Method, LabelWord::Path, LabelWord::Key];
        if matches!(scope, Caller::Jwt(_) | Caller::Claims { .. }) {
            words.push(LabelWord::Caller);
        }

        Self {
            suggests_caller: matches!(scope, Caller::Header(_)),
            ..head.labels(&words)
        }
    }

    fn names(&self) -> Vec<&'static str> {
        self.words.iter().copied().map(label_name).collect()
    }
}

impl Preamble {
    /// Whether the file has `run` or `envoy`.
    pub const fn has_section(&self) -> bool {
        !self.run.is_empty() || !self.envoy.is_empty()
    }

    /// These labels, or none for the embedded store, which doesn't keep them.
    pub fn labels(&self, words: &[LabelWord]) -> LabelList {
        LabelList::new(if self.memory.is_none() { words } else { &[] })
    }

    /// The member `headers` of `fingerprint`, if there are such headers.
    fn fingerprint_headers(&self) -> Option<String> {
        let names: Vec<String> = self
            .routing_headers
            .iter()
            .map(|name| Scalar::json(name).to_string())
            .collect();

        (!names.is_empty()).then(|| format!("headers: [{}]", names.join(", ")))
    }

    /// The value of `fingerprint.authority`.
    const fn authority(&self) -> &'static str {
        if self.has_several_listeners {
            "true"
        } else {
            "host"
        }
    }
}

impl RunSetting {
    pub const fn new(name: &'static str, value: Value, about: &'static str) -> Self {
        Self { about, name, value }
    }
}

impl Memory {
    /// A store of this size, with the standard comment.
    pub fn plain(size: Size) -> Self {
        let notes = [
            "The records are kept in Envoy's memory, so they are lost when Envoy stops.\n\
             To keep them, use `idempotency run --store records.db`.",
            "This store has room for max_records / record_ttl new keys per second, and uses up to max_bytes of memory.",
        ];
        Self {
            size,
            notes: notes.map(str::to_owned),
        }
    }
}

impl Caller {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        match text.split_once(':').filter(|(_, name)| !name.is_empty()) {
            Some(("header", name)) if name.eq_ignore_ascii_case("authorization") => {
                Ok(Self::Authorization)
            }
            Some(("header", name)) => Ok(Self::Header(name.to_owned())),
            Some(("cookie", name)) => Ok(Self::Cookie(name.to_owned())),
            Some(("jwt", claim)) => Ok(Self::Jwt(claim.to_owned())),
            None if text == "authorization" => Ok(Self::Authorization),
            None if text == "shared" => Ok(Self::Shared),
            _ => Err("expected jwt:CLAIM, header:NAME, cookie:NAME, authorization or shared"),
        }
    }
}

impl Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Header(name) => write!(f, "{{ header: {} }}", Scalar::json(name)),
            Self::Authorization => f.write_str("{ authorization: true }"),
            Self::Cookie(name) => write!(f, "{{ cookie: {} }}", Scalar::json(name)),
            Self::Jwt(claim) => write!(
                f,
                "{{ jwt_claim: {}, metadata_key: jwt }}",
                Scalar::json(claim)
            ),
            Self::Claims {
                names,
                metadata_key,
            } => {
                let key = Scalar::json(metadata_key);
                let part = |name: &String| {
                    format!(
                        "{{ jwt_claim: {}, metadata_key: {key} }}",
                        Scalar::json(name)
                    )
                };
                let parts: Vec<String> = names.iter().map(part).collect();
                f.write_str(&parts.join(", "))
            }
            Self::Shared => f.write_str("{ constant: shared }"),
        }
    }
}

impl<'a> Starter<'a> {
    /// The settings that a user gets who gives no other option.
    pub fn new(head: Preamble, scope: &'a Caller, paths: &'a [String]) -> Self {
        Self {
            labels: LabelList::for_payments(&head, scope),
            head,
            scope,
            record_ttl: RECORD_TTL,
            timeouts: Timeouts::default(),
            on_abandoned: "retain",
            is_inline: false,
            waits_for_service: true,
            compares_values: true,
            has_grpc: false,
            is_key_optional: false,
            max_body: None,
            paths,
        }
    }

    /// An operator can resolve a failure only outside the embedded store, which a week of failures
    /// would also fill.
    fn failed_ttl(&self) -> Duration {
        let least = if self.head.memory.is_none() {
            TIME_TO_RESOLVE
        } else {
            FAILED_TTL
        };
        self.record_ttl.max(least)
    }

    /// The given limits, and the default for each that is missing.
    fn limits(&self) -> Timeouts {
        if self.is_inline {
            self.timeouts
        } else {
            self.timeouts.with_late_answers()
        }
    }

    fn execute_timeout(&self) -> Duration {
        self.limits().execute_timeout()
    }

    fn respond_timeout(&self) -> Option<Duration> {
        self.limits().respond_timeout(self.execute_timeout())
    }

    /// Returns how long a duplicate waits: as long as the first attempt's client, within the
    /// setting's range.
    fn wait_timeout(&self) -> Duration {
        self.respond_timeout()
            .unwrap_or(self.execute_timeout())
            .clamp(MIN_WAIT, MAX_WAIT)
    }

    /// Returns the name and the path's condition of each rule. A name that is taken gets the rule's
    /// number.
    fn rules(&self) -> Vec<(String, Option<String>)> {
        if self.paths.is_empty() {
            return vec![("default".to_owned(), None)];
        }

        // The template has a rule of this name.
        let mut taken = BTreeSet::from(["grpc-tools".to_owned()]);
        let mut rules = Vec::new();
        for (number, path) in (1usize..).zip(self.paths) {
            let mut name = rule_name(path);
            if !taken.insert(name.clone()) {
                name = format!("{name}.{number}");
            }
            rules.push((name, Some(path_option::condition(path, Extent::Prefix))));
        }

        rules
    }
}

/// Names a rule after the words of its path.
fn rule_name(path: &str) -> String {
    let words: Vec<&str> = path
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    if words.is_empty() {
        return "default".to_owned();
    }

    let mut name = words.join("-");
    name.truncate(MAX_NAME_BYTES);
    name
}
