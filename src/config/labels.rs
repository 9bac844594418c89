//! The `labels` setting: what a record that is not completed says about its request.

use super::key_source::KeyPart;
use super::reader::field::{Field, Object};
use super::reader::json::{Json, quoted};
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::text::Text;
use super::reader::value::{
    Items, Members, Setting, Value, ValueKind, description, one_of, read_word,
};
use super::scope::is_credential_attribute;

const MAX_VALUES: usize = 4;
/// The words of [`LabelWord`], and what the tools show beside the labels.
const RESERVED: [&str; 8] = [
    "method", "path", "key", "caller", "error", "rule", "reason", "status",
];

pub(super) const LABELS: Items<Label> = Items {
    of: (),
    min: 0,
    max: 9,
    distinct: true,
    expected: "a list such as [\"method\", \"path\", \"key\", {\"name\": \"order\", \"from\": {\"body\": \"/order_id\"}}]",
};

/// What a rule stores with a claim. The default is nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Labels {
    pub words: Vec<LabelWord>,
    pub values: Vec<LabelValue>,
}

words! {
    /// A label that every request has.
    pub enum LabelWord {
        /// The method.
        Method = "method",
        /// The path, without the query.
        Path = "path",
        /// The idempotency key.
        Key = "key",
        /// The values of the scope, unless one is `authorization` or a cookie.
        Caller = "caller",
        /// The first 256 bytes of the service's error response.
        Error = "error",
    }
}

/// A value of the request, under a name of the operator's choice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LabelValue {
    pub name: String,
    pub from: KeyPart,
}

/// One item of the setting.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Label {
    Word(LabelWord),
    Value(LabelValue),
}

settings! {
    /// A value of the request, such as an order number. A rule may have four.
    LabelSettings: Any "an object with name and from, such as {\"name\": \"order\", \"from\": {\"body\": \"/order_id\"}}" {
        /// The label's name.
        name: String [Text::Name] = required;
        /// Where the value is, written as a part of `key.from`.
        from: KeyPart = required;
    }
}

impl Labels {
    /// Splits the items of the setting into built-in labels and named values.
    pub(super) fn from_settings(items: &[Label]) -> Self {
        let mut labels = Self::default();
        for item in items {
            match item {
                Label::Word(word) => labels.words.push(*word),
                Label::Value(value) => labels.values.push(value.clone()),
            }
        }
        labels
    }

    #[must_use]
    pub fn has(&self, word: LabelWord) -> bool {
        self.words.contains(&word)
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.words.is_empty() && self.values.is_empty()
    }

    /// Whether a value is in the body, or in a call's message.
    #[must_use]
    pub fn reads_body(&self) -> bool {
        self.values
            .iter()
            .any(|value| matches!(value.from, KeyPart::Body(_) | KeyPart::Protobuf(_)))
    }

    /// Refuses a list with too many values, or with two values of one name.
    pub(super) fn check(&self, at: &str, problems: &mut Problems) {
        let count = self.values.len();
        if count > MAX_VALUES {
            problems.refuse(
                at,
                format!("got {count} values, expected at most {MAX_VALUES}"),
            );
        }

        for (index, LabelValue { name, .. }) in self.values.iter().enumerate() {
            let mut before = self.values.iter().take(index);
            if before.any(|earlier| earlier.name == *name) {
                problems.refuse(
                    at,
                    format!("got two labels named {}, expected one", quoted(name)),
                );
            }
        }
    }
}

impl Value for Label {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        if json.text().is_some() {
            return LabelWord::read(json, &(), path, problems).map(Self::Word);
        }

        let settings = LabelSettings::read(json, &(), path, problems)?;
        let (name, name_at) = settings.name.given()?;
        let (from, from_at) = settings.from.given()?;

        if RESERVED.contains(&name.as_str()) {
            problems.refuse(
                name_at,
                format!(
                    "got {}, expected a name that has no other meaning",
                    quoted(name)
                ),
            );
        }
        if matches!(from, KeyPart::Body(pointer) if pointer.names_several()) {
            problems.refuse(
                from_at,
                "a label is one value, and \"*\" names several: write a name or an index",
            );
        }
        if matches!(from, KeyPart::Property(path) if is_credential_attribute(path)) {
            problems.refuse(
                from_at,
                "got an attribute that holds credentials, which are never a label",
            );
        }

        Some(Self::Value(LabelValue {
            name: name.clone(),
            from: from.clone(),
        }))
    }

    fn expected((): &()) -> String {
        format!(
            "{}, or {}",
            LabelWord::expected(&()),
            LabelSettings::expected(&())
        )
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Either(
            Box::new(LabelWord::kind(&())),
            Box::new(LabelSettings::kind(&())),
        )
    }
}
