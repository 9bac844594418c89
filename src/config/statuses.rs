//! What a response's status means for the claim: `replay_statuses` and `release_statuses`.

use super::reader::json::{Json, got};
use super::reader::problem::Problems;
use super::reader::quantity;
use super::reader::value::{StatusRanges, Value, ValueKind, one_of};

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
    /// The user has written `release_statuses`, and so vouches for each status in it.
    pub is_release_written: bool,
}

/// The client errors that are worth a replay, for a list that can't have all of `4xx`.
const FINAL_CLIENT_ERRORS: [u16; 11] = [400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422];

impl StatusRules {
    /// The statuses that a timeout handler sends while the work goes on.
    pub const OF_TIMEOUT_HANDLERS: [u16; 2] = [408, 503];

    pub(super) fn new(
        replay: &[ListedStatus],
        release: &[ListedStatus],
        is_release_written: bool,
    ) -> Self {
        Self {
            replay_classes: [1, 2, 3, 4, 5]
                .map(|class| replay.contains(&ListedStatus::Class(class))),
            replay: sorted_singles(replay),
            release: sorted_singles(release),
            is_release_written,
        }
    }

    /// Whether only the default list releases `status`, which it does only for a prompt refusal.
    #[must_use]
    pub fn is_released_if_prompt(&self, status: u16) -> bool {
        Self::OF_TIMEOUT_HANDLERS.contains(&status) && !self.is_release_written
    }

    /// Spells out the lists that release `added` too, because a written list replaces the default.
    /// They never begin to release a timeout handler's answer, and don't replay it by its class.
    #[doc(hidden)]
    #[must_use]
    pub fn lists_that_release(&self, added: &[u16]) -> String {
        let mut release = [self.release.as_slice(), added].concat();
        release.retain(|status| {
            !Self::OF_TIMEOUT_HANDLERS.contains(status)
                || (self.is_release_written && self.release.contains(status))
        });
        release.sort_unstable();
        release.dedup();

        let mut classes = self.replay_classes;
        let mut singles = self.replay.clone();
        let [.., replays_4xx, _] = &mut classes;
        if *replays_4xx && !release.contains(&408) && !singles.contains(&408) {
            *replays_4xx = false;
            singles.extend(FINAL_CLIENT_ERRORS);
        }
        singles.retain(|status| !release.contains(status));
        singles.sort_unstable();
        singles.dedup();

        if classes == self.replay_classes && singles == self.replay {
            return format!("release_statuses: {release:?}");
        }

        let mut replay = Vec::new();
        for (name, is_replayed) in CLASSES.iter().zip(classes.iter().skip(1)) {
            if *is_replayed {
                replay.push((*name).to_owned());
            }
        }
        replay.extend(singles.iter().map(u16::to_string));
        format!(
            "release_statuses: {release:?} and replay_statuses: [{}]",
            replay.join(", ")
        )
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

    fn kind(listed: &Listed) -> ValueKind {
        let singles = u16::kind(&SINGLES);
        match listed {
            Listed::Singles => singles,
            Listed::Classes => {
                let classes = ValueKind::Words(CLASSES.map(|class| (class, "")).to_vec());
                ValueKind::Either(Box::new(singles), Box::new(classes))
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
