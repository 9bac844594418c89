//! Where a search could not look, in words and as JSON.

use std::fmt;

use serde_json::{Value, json};

use crate::plain;

/// The wanted record may be among these, although the search has not found it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlindSpot {
    /// Open records without this label, or without a `request_id`.
    Unlabelled {
        label: String,
        records: usize,
    },
    /// Records whose labels need a key that is not at hand.
    Sealed {
        key_id: String,
        records: usize,
    },
    /// Completed records. If the pass has read them, it has compared their request ids.
    Completed {
        were_read: bool,
    },
    Unreadable {
        records: usize,
    },
    /// Records that an ACL hides.
    Denied {
        records: usize,
    },
    /// Keys that moved to another server during the pass.
    Moved {
        records: usize,
    },
    /// Without a pass: the records that other rules have made than those of the configuration.
    OtherRules,
}

impl BlindSpot {
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Unlabelled { .. } => "unlabelled",
            Self::Sealed { .. } => "sealed",
            Self::Completed { .. } => "completed",
            Self::Unreadable { .. } => "unreadable",
            Self::Denied { .. } => "denied",
            Self::Moved { .. } => "moved",
            Self::OtherRules => "other_rules",
        }
    }

    /// The object that docs/reference/cli.md describes.
    pub fn to_json(&self) -> Value {
        let (records, name) = match self {
            Self::Unlabelled {
                label: name,
                records,
            }
            | Self::Sealed {
                key_id: name,
                records,
            } => (Some(records), Some(name)),
            Self::Unreadable { records } | Self::Denied { records } | Self::Moved { records } => {
                (Some(records), None)
            }
            Self::Completed { .. } | Self::OtherRules => (None, None),
        };

        json!({ "why": self.word(), "name": name, "records": records, "message": self.to_string() })
    }
}

/// What follows "not searched:".
impl fmt::Display for BlindSpot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unlabelled { label, records } => {
                write!(
                    f,
                    "the {} of {}, where none is stored",
                    plain::text(label),
                    count_records(records, "unresolved ")
                )
            }
            Self::Sealed { key_id, records } => write!(
                f,
                "the labels of {}, encrypted with the key {}, which is not at hand: the variable that `protect.keys` names for it is unset or wrong",
                count_records(records, "unresolved "),
                plain::text(key_id)
            ),
            Self::Completed { were_read: true } => {
                f.write_str("completed records, except for their request ids: they have no labels")
            }
            Self::Completed { were_read: false } => {
                f.write_str("completed records, which have no labels")
            }
            Self::Unreadable { records } => f.write_str(&count_records(records, "unreadable ")),
            Self::Denied { records } => {
                write!(
                    f,
                    "{} that the user needs the permission +getrange to read",
                    count_records(records, "")
                )
            }
            Self::Moved { records } => {
                write!(
                    f,
                    "{} that moved to another server meanwhile: search again",
                    count_records(records, "")
                )
            }
            Self::OtherRules => f.write_str(
                "records made under another namespace, scope or mode than this configuration has",
            ),
        }
    }
}

/// Such as "1 record" or "2 unreadable records". `kind` is empty, or ends with a space.
fn count_records(count: &usize, kind: &str) -> String {
    format!("{count} {kind}record{}", if *count == 1 { "" } else { "s" })
}
