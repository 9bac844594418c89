//! Finds records by what people know about a request.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use idempotency::config::Rule;
use percent_encoding::percent_decode_str;

use crate::blind_spot::BlindSpot;
use crate::locate::{caller_parts, store_keys};
use crate::record::{Found, State};

const KEY: &str = "key";
const CALLER: &str = "caller";
const PATH: &str = "path";
const REQUEST_ID: &str = "request_id";

/// One search: read its [`Self::store_keys`], scan if it [needs that](Self::needs_scan), and give it each record once.
#[derive(Debug, Clone, Default)]
pub struct Search {
    clues: Vec<Clue>,
    readings: Vec<Readings>,
    /// Store keys that follow from some clues, each with the other clues.
    computed: BTreeMap<String, Vec<Readings>>,
    is_direct: bool,
    /// The labels that a clue may be about.
    names: BTreeSet<String>,
    /// The open records that no clue has excluded, and how many of them have each label.
    undecided: usize,
    labelled: BTreeMap<String, usize>,
    sealed: BTreeMap<String, usize>,
    unreadable: usize,
    denied: usize,
}

/// One thing that is known. Values are compared whole, or with a segment of the path, and their case counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Clue {
    /// The value of any label, or the id of the request or its trace.
    Any(String),
    /// The value of this label, such as `key`, `caller` or `order`.
    Label {
        name: String,
        value: String,
    },
    RequestId(String),
}

/// A text with spaces may be one value, or a clue in each word.
#[derive(Debug, Clone)]
struct Readings {
    whole: Clue,
    /// Empty without a space.
    words: Vec<Clue>,
}

/// What a record says to some clues, from the most to the least certain that it is the one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    Yes,
    /// It may be the one: the label is sealed with a key that is not at hand.
    Sealed,
    /// It may be the one: it lacks the label or the id. No completed record has labels.
    Unlabelled,
    No,
}

/// Whether the record fits all clues. [Reveal](crate::seal::reveal_labels) its labels first.
pub fn fit(found: &Found, clues: &[Clue]) -> Fit {
    clues
        .iter()
        .map(|clue| Readings::new(clue).fit(found))
        .max()
        .unwrap_or(Fit::Yes)
}

impl Search {
    /// `rules` is empty without a configuration.
    pub fn new(clues: Vec<Clue>, rules: &[Rc<Rule>], key_prefix: &str) -> Self {
        let named = |name: &str| {
            clues
                .iter()
                .filter(|clue| clue.name() == Some(name))
                .count()
        };
        let is_direct = named(KEY) > 0
            && !rules.is_empty()
            && rules
                .iter()
                .all(|rule| caller_parts(rule).len() <= named(CALLER));
        let mut names: BTreeSet<String> = clues
            .iter()
            .filter_map(Clue::name)
            .map(str::to_owned)
            .collect();
        if clues.iter().any(|clue| clue.name().is_none()) {
            names.extend([KEY, CALLER, REQUEST_ID].map(str::to_owned));
            names.extend(
                rules
                    .iter()
                    .flat_map(|rule| &rule.labels.values)
                    .map(|value| value.name.clone()),
            );
        }
        let computed = rules
            .iter()
            .flat_map(|rule| compute(&clues, rule, key_prefix))
            .collect();
        let readings = clues.iter().map(Readings::new).collect();
        Self {
            clues,
            readings,
            computed,
            is_direct,
            names,
            ..Self::default()
        }
    }

    /// Where the record is if one clue is its key and others are its caller. It needs no labels, and may be completed.
    pub fn store_keys(&self) -> Vec<String> {
        self.computed.keys().cloned().collect()
    }

    /// Whether one clue is named as the key, and another as a caller.
    pub fn has_key_and_caller(&self) -> bool {
        [KEY, CALLER]
            .iter()
            .all(|name| self.clues.iter().any(|clue| clue.name() == Some(name)))
    }

    /// Whether the rules can have a fitting record elsewhere than under [`Self::store_keys`].
    pub const fn needs_scan(&self) -> bool {
        !self.is_direct
    }

    /// Whether the record fits. If it can't tell, it notes why. [Reveal](crate::seal::reveal_labels) the labels first.
    pub fn take(&mut self, found: &Found) -> bool {
        let clues = self
            .computed
            .get(&found.redis_key)
            .unwrap_or(&self.readings);
        if clues.iter().all(|clue| clue.fit(found) == Fit::Yes) {
            return true;
        }
        // A clue without a name excludes nothing: it may be the value of a label that the record lacks.
        let is_excluded = clues
            .iter()
            .any(|clue| clue.whole.name().is_some() && clue.fit(found) == Fit::No);
        if found.is_denied() {
            self.denied += 1;
        } else if matches!(found.state, State::Unreadable { .. }) {
            self.unreadable += 1;
        } else if found.state.is_open() && !is_excluded {
            self.note_undecided(found);
        }
        false
    }

    /// `moved` and `is_only_open` are what the scans have said, if there were any.
    pub fn blind_spots(&self, moved: usize, is_only_open: bool) -> Vec<BlindSpot> {
        let unlabelled = self.names.iter().filter_map(|label| {
            let records = self
                .undecided
                .saturating_sub(self.labelled.get(label).copied().unwrap_or_default());
            (records > 0).then(|| BlindSpot::Unlabelled {
                label: label.clone(),
                records,
            })
        });
        let sealed = self.sealed.iter().map(|(id, &records)| BlindSpot::Sealed {
            key_id: id.clone(),
            records,
        });
        let others = [
            (
                self.unreadable > 0,
                BlindSpot::Unreadable {
                    records: self.unreadable,
                },
            ),
            (
                self.denied > 0,
                BlindSpot::Denied {
                    records: self.denied,
                },
            ),
            (moved > 0, BlindSpot::Moved { records: moved }),
            (
                !self.is_direct,
                BlindSpot::Completed {
                    were_read: !is_only_open,
                },
            ),
            (self.is_direct, BlindSpot::OtherRules),
        ];
        unlabelled
            .chain(sealed)
            .chain(
                others
                    .into_iter()
                    .filter_map(|(is, spot)| is.then_some(spot)),
            )
            .collect()
    }

    fn note_undecided(&mut self, found: &Found) {
        if let Some(id) = found.labels.sealed_with() {
            *self.sealed.entry(id.to_owned()).or_default() += 1;
            return;
        }
        self.undecided += 1;
        let is_any = self.clues.iter().any(|clue| clue.name().is_none());
        let mut names: BTreeSet<&str> = found.labels.values.keys().map(String::as_str).collect();
        names.extend((!found.request.is_empty()).then_some(REQUEST_ID));
        // Its store key has told both.
        if self.computed.contains_key(&found.redis_key) {
            names.extend([KEY, CALLER]);
        }
        for name in names {
            *self.labelled.entry(name.to_owned()).or_default() += 1;
            // Many requests share these, so nobody looks for one by them alone.
            if is_any && !matches!(name, "method" | "path" | "error") {
                self.names.insert(name.to_owned());
            }
        }
    }
}

/// Tries each clue that may be a key. Its caller is in the clues of that name, or else in those without a name, in their order.
fn compute(clues: &[Clue], rule: &Rule, key_prefix: &str) -> Vec<(String, Vec<Readings>)> {
    let role = |name| {
        clues
            .iter()
            .any(|clue| clue.name() == Some(name))
            .then_some(name)
    };
    let mut computed = Vec::new();
    for key in clues.iter().filter(|clue| clue.name() == role(KEY)) {
        let (mut caller, mut rest) = (Vec::new(), Vec::new());
        for clue in clues.iter().filter(|clue| !std::ptr::eq(*clue, key)) {
            if clue.name() == role(CALLER) && caller.len() < caller_parts(rule).len() {
                caller.push(clue.value());
            } else {
                rest.push(Readings::new(clue));
            }
        }
        let keys = store_keys(rule, key_prefix, key.value(), &caller);
        computed.extend(keys.into_iter().map(|key| (key, rest.clone())));
    }
    computed
}

impl Readings {
    fn new(clue: &Clue) -> Self {
        let text = clue.name().map_or_else(
            || clue.value().to_owned(),
            |name| format!("{name}={}", clue.value()),
        );
        let words = text
            .split(' ')
            .filter_map(Clue::parse)
            .filter(|_| clue.value().contains(' '));
        Self {
            whole: clue.clone(),
            words: words.collect(),
        }
    }

    fn fit(&self, found: &Found) -> Fit {
        let whole = self.whole.fit(found);
        self.words
            .iter()
            .map(|word| word.fit(found))
            .max()
            .map_or(whole, |words| words.min(whole))
    }
}

impl Clue {
    /// Reads `VALUE` or `NAME=VALUE`; `None` if the text is blank.
    pub fn parse(text: &str) -> Option<Self> {
        let text = Some(text.trim()).filter(|text| !text.is_empty())?;
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        };
        // The padding of Base64 makes no name.
        let named = text
            .split_once('=')
            .filter(|(name, value)| is_name(name) && !matches!(*value, "" | "="));
        Some(match named {
            Some((REQUEST_ID, id)) => Self::RequestId(id.to_owned()),
            Some((name, value)) => Self::Label {
                name: name.to_owned(),
                value: value.to_owned(),
            },
            None => Self::Any(text.to_owned()),
        })
    }

    fn name(&self) -> Option<&str> {
        match self {
            Self::Any(_) => None,
            Self::Label { name, .. } => Some(name),
            Self::RequestId(_) => Some(REQUEST_ID),
        }
    }

    fn value(&self) -> &str {
        let (Self::Any(value) | Self::Label { value, .. } | Self::RequestId(value)) = self;
        value
    }

    fn fit(&self, found: &Found) -> Fit {
        let (labels, value) = (&found.labels, self.value());
        // A header has its key in quotes, and so has JSON.
        let bare = value
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'))
            .unwrap_or(value);
        let is_value = |text: &str| !text.is_empty() && (text == value || text == bare);
        let is_segment =
            |text: &str| is_value(text) || is_value(&percent_decode_str(text).decode_utf8_lossy());
        // A custom method follows a colon, as in /orders/7:pay.
        let in_path = || {
            let segments = labels
                .texts(PATH)
                .into_iter()
                .flat_map(|path| path.split('/'));
            segments
                .flat_map(|segment| segment.split([':', ';']).take(1).chain([segment]))
                .any(is_segment)
        };
        let has = |name: &str| {
            labels.texts(name).into_iter().any(is_value) || (name == PATH && in_path())
        };
        let any_text = |is: &dyn Fn(&str) -> bool| {
            labels
                .values
                .keys()
                .flat_map(|name| labels.texts(name))
                .chain([&*found.request])
                .any(is)
        };
        let unknown = if labels.sealed_with().is_some() {
            Fit::Sealed
        } else {
            Fit::Unlabelled
        };
        match self {
            Self::Any(_) if any_text(&is_value) || is_value(&found.trace) || in_path() => Fit::Yes,
            Self::Any(_) if labels.values.is_empty() || unknown == Fit::Sealed => unknown,
            Self::Label { name, .. } if has(name) => Fit::Yes,
            // What looks like a name may be the start of a value.
            Self::Label { name, .. }
                if any_text(&|text| text.split_once('=') == Some((name, value))) =>
            {
                Fit::Yes
            }
            Self::Label { name, .. } if !labels.values.contains_key(name) => unknown,
            Self::RequestId(_) if is_value(&found.request) || has(REQUEST_ID) => Fit::Yes,
            Self::RequestId(_) if found.request.is_empty() => Fit::Unlabelled,
            Self::Any(_) | Self::Label { .. } | Self::RequestId(_) => Fit::No,
        }
    }
}
