//! What a response's status means for the claim: `replay_statuses` and `release_statuses`.

use super::reader::json::{Json, got};
use super::reader::problem::Problems;
use super::reader::quantity;
use super::reader::value::{Kind, StatusRanges, Value, one_of};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusMeaning {
    /// Kept and replayed.
    Replay,
    /// Not processed: the claim is released.
    Release,
    Failure,
}

/// `replay_statuses` and `release_statuses` as one table; `release` wins over classes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusRules {
    /// Whole classes that are replayed: index 0 is 1xx … 4 is 5xx.
    pub replay_classes: [bool; 5],
    /// Single statuses that are replayed, sorted.
    pub replay: Vec<u16>,
    /// Single statuses that are released, sorted.
    pub release: Vec<u16>,
}

impl StatusRules {
    pub(super) fn new(replay: &[ListedStatus], release: &[ListedStatus]) -> Self {
        Self {
            replay_classes: [1, 2, 3, 4, 5]
                .map(|class| replay.contains(&ListedStatus::Class(class))),
            replay: sorted_singles(replay),
            release: sorted_singles(release),
        }
    }

    /// Looks a status up in the two lists. One that is in neither is a failure.
    #[must_use]
    pub fn meaning(&self, status: u16) -> StatusMeaning {
        if self.release.binary_search(&status).is_ok() {
            return StatusMeaning::Release;
        }

        let class = usize::from(status / 100).wrapping_sub(1);
        let replayed = self.replay.binary_search(&status).is_ok()
            || self.replay_classes.get(class).copied().unwrap_or(false);
        if replayed {
            StatusMeaning::Replay
        } else {
            StatusMeaning::Failure
        }
    }
}

/// An item of either list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ListedStatus {
    /// `"2xx"` is 2.
    Class(u8),
    Single(u16),
}

/// Which items a list takes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Listed {
    Singles,
    /// Single statuses and classes.
    Classes,
}

const CLASSES: [&str; 4] = ["2xx", "3xx", "4xx", "5xx"];
const SINGLES: StatusRanges = &[200..=599];

impl Value for ListedStatus {
    type Allowed = Listed;

    fn read(json: &Json, listed: &Listed, path: &str, problems: &mut Problems) -> Option<Self> {
        let single = |problems| u16::read(json, &SINGLES, path, problems).map(Self::Single);
        match (json, listed) {
            (Json::Integer(_) | Json::Float(_), _) => single(problems),
            (Json::Text(text), _) if quantity::count(text).is_ok() => single(problems),
            (Json::Text(text), Listed::Classes) if CLASSES.contains(&text.as_str()) => {
                text.bytes().next().map(|digit| Self::Class(digit - b'0'))
            }
            _ => {
                problems.refuse(path, got(json, &Self::expected(listed)));
                None
            }
        }
    }

    fn expected(listed: &Listed) -> String {
        let singles = u16::expected(&SINGLES);
        match listed {
            Listed::Singles => format!("{singles}: classes can't be released as a whole"),
            Listed::Classes => format!("{singles}, or {}", one_of(&CLASSES)),
        }
    }

    fn kind(listed: &Listed) -> Kind {
        let singles = u16::kind(&SINGLES);
        match listed {
            Listed::Singles => singles,
            Listed::Classes => {
                let classes = Kind::Words(CLASSES.map(|class| (class, "")).to_vec());
                Kind::Either(Box::new(singles), Box::new(classes))
            }
        }
    }
}

/// The single statuses of a list, without its classes.
fn sorted_singles(list: &[ListedStatus]) -> Vec<u16> {
    let mut singles = Vec::new();
    for listed in list {
        if let ListedStatus::Single(status) = listed {
            singles.push(*status);
        }
    }

    singles.sort_unstable();
    singles
}
