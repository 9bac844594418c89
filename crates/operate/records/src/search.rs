//! Finds records by what people know about a request.
//!
//! A clue is one search term, such as a key, a caller or `order=7`. Labels are the values that an
//! open record keeps about its request, and sealed ones are encrypted. A blind spot is a group of
//! records that the search could not judge.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use idempotency::config::Rule;
use idempotency::request::labels::{KEY_END_LABEL, KEY_HASH_LABEL, key_hash};
use percent_encoding::percent_decode_str;

use crate::blind_spot::BlindSpot;
use crate::locate::{caller_parts, store_keys};
use crate::record::{Found, State};

const KEY: &str = "key";
const CALLER: &str = "caller";
const PATH: &str = "path";
const REQUEST_ID: &str = "request_id";

/// One search: read its [`Self::store_keys`], scan if it [needs that](Self::needs_scan), and give
/// it each record once.
#[derive(Debug, Clone, Default)]
pub struct Search {
    clues: Vec<Clue>,
    readings: Vec<Readings>,
    /// Store keys that follow from some clues, each with the other clues.
    computed: BTreeMap<String, Vec<Readings>>,
    /// Whether the clues name the key and the whole caller, so that no scan is needed.
    has_exact_keys: bool,
    /// The labels that a clue may be about.
    names: BTreeSet<String>,
    /// The open records that no clue has excluded, and how many of them have each label.
    undecided: usize,
    labelled: BTreeMap<String, usize>,
    sealed: BTreeMap<String, usize>,
    unreadable: usize,
    denied: usize,
}

/// One thing that is known. Values are compared whole, or with a segment of the path, and their
/// case counts.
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

/// The two ways to read a clue with spaces: as one value, or as a clue in each word.
#[derive(Debug, Clone)]
struct Readings {
    whole: Clue,
    /// Empty without a space.
    words: Vec<Clue>,
}

/// How well a record matches some clues. The best comes first, so `max` gives the worst.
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
    /// Prepares a search, and computes the store keys that follow from the clues. `rules` is empty
    /// without a configuration.
    pub fn new(clues: Vec<Clue>, rules: &[Rc<Rule>], key_prefix: &str) -> Self {
        let has_exact_keys = count_named(&clues, KEY) > 0
            && !rules.is_empty()
            && rules
                .iter()
                .all(|rule| caller_parts(rule).len() <= count_named(&clues, CALLER));

        let mut names: BTreeSet<String> = clues
            .iter()
            .filter_map(Clue::name)
            .map(str::to_owned)
            .collect();
        if clues.iter().any(|clue| clue.name().is_none()) {
            names.extend([KEY, CALLER, REQUEST_ID].map(str::to_owned));
            for rule in rules {
                names.extend(rule.labels.values.iter().map(|value| value.name.clone()));
            }
        }

        let computed = rules
            .iter()
            .flat_map(|rule| candidate_keys(&clues, rule, key_prefix))
            .collect();
        let readings = clues.iter().map(Readings::new).collect();

        Self {
            clues,
            readings,
            computed,
            has_exact_keys,
            names,
            ..Self::default()
        }
    }

    /// The store keys at which the record is if one clue is its key and others are its caller.
    /// Reading them also finds a record that has no labels, such as a completed one.
    pub fn store_keys(&self) -> Vec<String> {
        self.computed.keys().cloned().collect()
    }

    /// Whether one clue is named as the key, and another as a caller.
    pub fn has_key_and_caller(&self) -> bool {
        count_named(&self.clues, KEY) > 0 && count_named(&self.clues, CALLER) > 0
    }

    /// Whether the rules can have a fitting record elsewhere than under [`Self::store_keys`].
    pub const fn needs_scan(&self) -> bool {
        !self.has_exact_keys
    }

    /// The clues as they were typed, in lower case, for [`crate::scan::Outline::is_mentioned_in`].
    pub fn lowercase_text(&self) -> String {
        let texts = self.clues.iter().map(Clue::text);
        texts.collect::<Vec<_>>().join(" ").to_ascii_lowercase()
    }

    /// Examines one record, and returns whether it fits all clues. A record that can't be judged is
    /// counted for `blind_spots`. Call `seal::reveal_labels` on it first.
    pub fn take(&mut self, found: &Found) -> bool {
        // Under a computed store key, the key and the caller are proven, so only the other clues
        // are left to match.
        let clues = self.computed.get(&found.name).unwrap_or(&self.readings);
        if clues.iter().all(|clue| clue.fit(found) == Fit::Yes) {
            return true;
        }

        // A clue without a name excludes nothing: it may be the value of a label that the record
        // lacks.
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

    /// Lists where the wanted record may be although the search has not found it. `moved` and
    /// `is_only_open` are what the scans have reported, if there were any.
    pub fn blind_spots(&self, moved: usize, is_only_open: bool) -> Vec<BlindSpot> {
        let mut spots = Vec::new();

        for label in &self.names {
            let labelled = self.labelled.get(label).copied().unwrap_or_default();
            let records = self.undecided.saturating_sub(labelled);
            if records > 0 {
                spots.push(BlindSpot::Unlabelled {
                    label: label.clone(),
                    records,
                });
            }
        }
        for (key_id, &records) in &self.sealed {
            spots.push(BlindSpot::Sealed {
                key_id: key_id.clone(),
                records,
            });
        }

        if self.unreadable > 0 {
            spots.push(BlindSpot::Unreadable {
                records: self.unreadable,
            });
        }
        if self.denied > 0 {
            spots.push(BlindSpot::Denied {
                records: self.denied,
            });
        }
        if moved > 0 {
            spots.push(BlindSpot::Moved { records: moved });
        }

        spots.push(if self.has_exact_keys {
            BlindSpot::OtherRules
        } else {
            BlindSpot::Completed {
                were_read: !is_only_open,
            }
        });
        spots
    }

    /// Counts an open record that the clues neither match nor exclude, and which labels it has, so
    /// that `blind_spots` can say which were missing.
    fn note_undecided(&mut self, found: &Found) {
        if let Some(id) = found.labels.sealed_with() {
            *self.sealed.entry(id.to_owned()).or_default() += 1;
            return;
        }

        self.undecided += 1;
        let has_unnamed_clue = self.clues.iter().any(|clue| clue.name().is_none());

        let mut names: BTreeSet<&str> = found.labels.values.keys().map(String::as_str).collect();
        // A hash answers for the key.
        names.remove(KEY_END_LABEL);
        if names.remove(KEY_HASH_LABEL) {
            names.insert(KEY);
        }
        if !found.request.is_empty() {
            names.insert(REQUEST_ID);
        }
        // A computed store key proves the key and the caller, even without their labels.
        if self.computed.contains_key(&found.name) {
            names.extend([KEY, CALLER]);
        }

        for name in names {
            *self.labelled.entry(name.to_owned()).or_default() += 1;
            // Many requests share these, so nobody looks for one by them alone.
            if has_unnamed_clue && !matches!(name, "method" | "path" | "error") {
                self.names.insert(name.to_owned());
            }
        }
    }
}

fn count_named(clues: &[Clue], name: &str) -> usize {
    clues
        .iter()
        .filter(|clue| clue.name() == Some(name))
        .count()
}

/// Computes the store keys that the clues may stand for under `rule`, each with the clues that its
/// record must still fit. Each clue that may be a key is tried. The caller comes from the clues
/// named `caller`, or else from those without a name, in their order.
fn candidate_keys(clues: &[Clue], rule: &Rule, key_prefix: &str) -> Vec<(String, Vec<Readings>)> {
    // `None` selects the clues without a name.
    let key_name = (count_named(clues, KEY) > 0).then_some(KEY);
    let caller_name = (count_named(clues, CALLER) > 0).then_some(CALLER);

    let mut computed = Vec::new();
    for key in clues.iter().filter(|clue| clue.name() == key_name) {
        let mut caller = Vec::new();
        let mut rest = Vec::new();
        for clue in clues.iter().filter(|clue| !std::ptr::eq(*clue, key)) {
            if clue.name() == caller_name && caller.len() < caller_parts(rule).len() {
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
        let mut words = Vec::new();
        if clue.value().contains(' ') {
            words.extend(clue.text().split(' ').filter_map(Clue::parse));
        }

        Self {
            whole: clue.clone(),
            words,
        }
    }

    /// Compares the record with the clue as a whole and word by word, and returns the better fit.
    fn fit(&self, found: &Found) -> Fit {
        let whole = self.whole.fit(found);
        let worst_word = self.words.iter().map(|word| word.fit(found)).max();

        // The better of the two readings counts.
        match worst_word {
            Some(words) => words.min(whole),
            None => whole,
        }
    }
}

impl Clue {
    /// Reads `VALUE` or `NAME=VALUE`; `None` if the text is blank.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if text.is_empty() {
            return None;
        }

        // A value that ends in the padding of Base64, such as `abc==`, is not `NAME=VALUE`.
        let named = text
            .split_once('=')
            .filter(|(name, value)| is_label_name(name) && !matches!(*value, "" | "="));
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

    fn text(&self) -> String {
        match self.name() {
            Some(name) => format!("{name}={}", self.value()),
            None => self.value().to_owned(),
        }
    }

    fn value(&self) -> &str {
        let (Self::Any(value) | Self::Label { value, .. } | Self::RequestId(value)) = self;
        value
    }

    /// Compares this clue with a record's labels and IDs. If what it needs is encrypted or absent,
    /// the result says so instead of `No`.
    fn fit(&self, found: &Found) -> Fit {
        if self.is_in_record(found) {
            return Fit::Yes;
        }

        let labels = &found.labels;
        let is_sealed = labels.sealed_with().is_some();
        let unknown = if is_sealed {
            Fit::Sealed
        } else {
            Fit::Unlabelled
        };

        match self {
            Self::Any(_) if labels.values.is_empty() || is_sealed => unknown,
            Self::Label { name, .. }
                if name == KEY && labels.values.contains_key(KEY_HASH_LABEL) =>
            {
                Fit::No
            }
            Self::Label { name, .. } if !labels.values.contains_key(name) => unknown,
            Self::RequestId(_) if found.request.is_empty() => Fit::Unlabelled,
            Self::Any(_) | Self::Label { .. } | Self::RequestId(_) => Fit::No,
        }
    }

    /// Whether the record's readable labels or its IDs have the clue's value.
    fn is_in_record(&self, found: &Found) -> bool {
        match self {
            Self::Any(_) => {
                texts(found).any(|text| self.matches(text))
                    || self.matches(&found.trace)
                    || self.is_in_path(found)
                    || self.is_hashed_key(found)
            }
            Self::Label { name, value } => {
                // What looks like a name may be the start of a value.
                self.is_in_label(found, name)
                    || texts(found).any(|text| text.split_once('=') == Some((name, value)))
            }
            Self::RequestId(_) => {
                self.matches(&found.request) || self.is_in_label(found, REQUEST_ID)
            }
        }
    }

    /// Whether `text` is the clue's value, with or without its quotes.
    fn matches(&self, text: &str) -> bool {
        !text.is_empty() && self.spellings().contains(&text)
    }

    fn spellings(&self) -> [&str; 2] {
        let value = self.value();
        // A header has its key in quotes, and so has JSON.
        let unquoted = value
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'))
            .unwrap_or(value);
        [value, unquoted]
    }

    /// Whether the record has a hash of its key in place of the key, and it is that of the clue's
    /// value.
    fn is_hashed_key(&self, found: &Found) -> bool {
        let is_hash = |hash: &&str| {
            let mut spellings = self.spellings().into_iter();
            spellings.any(|key| key_hash(key.as_bytes()) == *hash)
        };
        found.labels.texts(KEY_HASH_LABEL).iter().any(is_hash)
    }

    fn is_in_label(&self, found: &Found, name: &str) -> bool {
        let texts = found.labels.texts(name);
        texts.iter().any(|text| self.matches(text))
            || (name == PATH && self.is_in_path(found))
            || (name == KEY && self.is_hashed_key(found))
    }

    /// Returns whether a segment of the record's path is the clue's value.
    fn is_in_path(&self, found: &Found) -> bool {
        let paths = found.labels.texts(PATH);
        let mut segments = paths.iter().flat_map(|path| path.split('/'));

        segments.any(|segment| {
            // A custom method follows a colon, as in /orders/7:pay.
            let resource = segment.split([':', ';']).next().unwrap_or(segment);
            self.matches_segment(resource) || self.matches_segment(segment)
        })
    }

    fn matches_segment(&self, segment: &str) -> bool {
        self.matches(segment) || self.matches(&percent_decode_str(segment).decode_utf8_lossy())
    }
}

/// The texts of all labels of a record, and its request ID.
fn texts(found: &Found) -> impl Iterator<Item = &str> {
    let labels = &found.labels;
    labels
        .values
        .keys()
        .flat_map(|name| labels.texts(name))
        .chain([&*found.request])
}

fn is_label_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}
