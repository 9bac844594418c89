//! The counts and the few short lists that a scan of the store collects. Their size doesn't depend
//! on the number of records.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};

use idempotency_records::record::{Found, State};
use idempotency_records::scan::Outline;
use idempotency_records::search::Search;

use super::paging::Paging;
use super::query::Query;
use super::row::{Row, shortened};

/// The most rows of a list in the overview, and of a page of a search.
const MAX_LISTED: usize = 100;
pub const MAX_MATCHES: usize = 1_000;
/// The most combinations of state and rule that are counted apart.
const MAX_GROUPS: usize = 200;
/// For so many pages after its own, a list remembers which records belong there.
const LATER_PAGES: usize = 10;

/// A record's rank in a list, and its ID.
type Place = (u64, String);

/// The rows of one page, and the number of the others.
#[derive(Debug, Clone, Default)]
pub struct Shortlist {
    rows: BTreeMap<Place, Row>,
    /// The IDs of the rows that the counting pass has yet to see.
    early: BTreeSet<String>,
    pub on_earlier_pages: u64,
    /// The number of records on later pages.
    pub left_out: u64,
    /// The first of those.
    later: BTreeSet<Place>,
}

/// Which pass has read a record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// A quick one, after which the counting pass reads the record again.
    Early,
    Counting,
}

/// A state, the reason of a failure, and a rule.
pub type Group = (&'static str, &'static str, String);

#[derive(Debug, Clone, Default)]
pub struct Tally {
    pub records: u64,
    pub groups: BTreeMap<Group, u64>,
    /// The matches of a search, or else the newest records whose outcome is unknown.
    pub listed: Shortlist,
    /// Oldest first.
    pub running: Shortlist,
    /// Newest first: the records whose IDs merely begin like a value, as some do for any order
    /// number.
    pub alike: Shortlist,
    /// The search, which notes the records of which it can't tell whether they match.
    pub search: Search,
}

impl Shortlist {
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.values()
    }

    pub fn count(&self) -> u64 {
        self.on_earlier_pages + self.rows.len() as u64 + self.left_out
    }

    pub fn can_release_any(&self) -> bool {
        self.rows().any(|row| row.can_release)
    }

    /// Whether all rows of the page have gone, although later pages have some.
    pub fn is_used_up(&self) -> bool {
        self.left_out > 0 && self.rows.is_empty()
    }

    pub fn is_full(&self, limit: usize) -> bool {
        self.rows.len() >= limit
    }

    /// The places of the rows, and of the records that follow them, in their order.
    pub fn known_places(&self) -> impl Iterator<Item = &Place> {
        self.rows.keys().chain(&self.later)
    }

    /// The number of records behind the known places.
    pub fn unknown_places(&self) -> u64 {
        self.left_out - self.later.len() as u64
    }

    pub fn add_match(&mut self, found: &Found, paging: &Paging) {
        self.add(found, paging, MAX_MATCHES, Pass::Counting);
    }

    /// Counts a record of a later page. Each page has `limit` rows.
    pub fn leave_out(&mut self, place: Place, limit: usize) {
        self.left_out += 1;
        self.later.insert(place);
        if self.later.len() > LATER_PAGES * limit {
            self.later.pop_last();
        }
    }

    /// Inserts the record if it belongs on this page of `limit` rows, and otherwise only counts it.
    fn add(&mut self, found: &Found, paging: &Paging, limit: usize, pass: Pass) {
        let record_id = found.record_id();
        let rank = paging.rank(found.created_ms);
        let count = u64::from(pass == Pass::Counting);
        if paging.is_on_earlier_page(rank, record_id) {
            self.on_earlier_pages += count;
            return;
        }

        // Even if rows have gone, the page must end before the first record that it has left out.
        let end = if self.is_full(limit) {
            self.rows.keys().next_back()
        } else {
            self.later.first()
        };
        if end.is_some_and(|(last, last_id)| (rank, record_id) > (*last, last_id.as_str())) {
            if pass == Pass::Counting {
                self.leave_out((rank, record_id.to_owned()), limit);
            }
            return;
        }

        self.remove(record_id);
        self.rows
            .insert((rank, record_id.to_owned()), Row::from_record(found));
        if pass == Pass::Early {
            self.early.insert(record_id.to_owned());
        }

        if self.rows.len() > limit
            && let Some((place, row)) = self.rows.pop_last()
            && !self.early.remove(&row.record_id)
        {
            self.leave_out(place, limit);
        }
    }

    fn remove(&mut self, record_id: &str) -> Option<Row> {
        self.early.remove(record_id);
        let key = self
            .rows
            .keys()
            .find(|(_, listed)| listed == record_id)?
            .clone();
        self.rows.remove(&key)
    }
}

impl Tally {
    /// Lists a record if it matches the `query`, or without one counts it for the overview.
    pub fn add(&mut self, found: &Found, query: Option<&Query>) {
        match query {
            None => self.count_and_list(found),
            Some(query) => {
                self.list_if_match(found, query, Pass::Counting, |search| search.take(found))
            }
        }
    }

    /// Counts a completed record for the overview, which needs only its outline.
    pub fn count_completed(&mut self, outline: &Outline<'_>) {
        self.count(&outline.state, outline.rule);
    }

    /// Lists a match ahead of the pass over all records, which will see it again. The search counts
    /// each record that it can't judge, so this uses a copy, to count none twice.
    pub fn list_early(&mut self, found: &Found, query: &Query) {
        self.list_if_match(found, query, Pass::Early, |search| {
            search.clone().take(found)
        });
    }

    /// The rows of all lists.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.listed
            .rows()
            .chain(self.running.rows())
            .chain(self.alike.rows())
    }

    /// Updates a listed record's row and counts after a change; `present` is `None` if it is gone.
    /// A record that isn't listed is ignored, because it is unknown how it was counted.
    pub fn replace(&mut self, record_id: &str, present: Option<&Found>, query: Option<&Query>) {
        if let Some(query) = query {
            // The record stays a match, although a resolution drops its labels.
            let present = present.filter(|found| query.filter.admits(&found.state, &found.rule));
            for (list, paging, limit) in [
                (&mut self.listed, &query.paging, MAX_MATCHES),
                (&mut self.alike, &Paging::NEWEST, MAX_LISTED),
            ] {
                if list.remove(record_id).is_some()
                    && let Some(found) = present
                {
                    list.add(found, paging, limit, Pass::Counting);
                }
            }
            return;
        }

        let Some(row) = self
            .listed
            .remove(record_id)
            .or_else(|| self.running.remove(record_id))
        else {
            return;
        };
        let group = self.group_of(&row.state, &row.rule);
        if let Entry::Occupied(mut count) = self.groups.entry(group) {
            self.records -= 1;
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }

        if let Some(found) = present {
            self.count_and_list(found);
        }
    }

    /// Adds the record to `listed` if it matches the query, or to `alike` if only its store key
    /// begins like the search text. `fits` tests it against the searched values, such as labels.
    fn list_if_match(
        &mut self,
        found: &Found,
        query: &Query,
        pass: Pass,
        fits: impl FnOnce(&mut Search) -> bool,
    ) {
        if !query.filter.admits(&found.state, &found.rule) {
            return;
        }

        let has_record_id = query.matches_record_id(found.record_id());
        let is_match = if query.is_only_record_id() {
            has_record_id
        } else {
            query.matches_whole_text(found) || fits(&mut self.search)
        };

        if is_match {
            self.listed.add(found, &query.paging, MAX_MATCHES, pass);
        } else if has_record_id {
            self.alike.add(found, &Paging::NEWEST, MAX_LISTED, pass);
        }
    }

    /// Counts the record for the overview, and lists it if it is running or its outcome is unknown.
    fn count_and_list(&mut self, found: &Found) {
        self.count(&found.state, &found.rule);

        match found.state {
            State::Failed { .. } | State::Abandoned { .. } => {
                self.listed
                    .add(found, &Paging::NEWEST, MAX_LISTED, Pass::Counting);
            }
            State::InFlight { .. } => {
                self.running
                    .add(found, &Paging::OLDEST, MAX_LISTED, Pass::Counting)
            }
            State::Completed | State::Unreadable { .. } | State::Shadow { .. } => {}
        }
    }

    fn count(&mut self, state: &State, rule: &str) {
        self.records += 1;
        let group = self.group_of(state, rule);
        *self.groups.entry(group).or_default() += 1;
    }

    /// Returns the group in which a record is counted. Beyond `MAX_GROUPS`, further rules share one
    /// name.
    fn group_of(&self, state: &State, rule: &str) -> Group {
        let reason = if let State::Failed { reason } = state {
            reason.as_str()
        } else {
            ""
        };

        let group = (state.word(), reason, shortened(rule));
        if self.groups.len() >= MAX_GROUPS && !self.groups.contains_key(&group) {
            return (state.word(), reason, "(others)".to_owned());
        }
        group
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use idempotency_records::record::Obstacle;
    use idempotency_records::scan::RECORD_ID_LEN;

    use super::*;
    use crate::survey::row::MAX_TEXT_CHARACTERS;

    #[test]
    fn a_tally_keeps_the_newest_and_counts_the_rest() {
        let mut tally = Tally::default();
        // The records come in a mixed order, and each has a long rule name of its own.
        for number in (0..5_000_u64).map(|number| number * 7 % 5_000) {
            let nothing = Found::unreadable(&format!("idem:{number:064x}"), Obstacle::Denied, None);
            tally.count_and_list(&Found {
                state: State::Abandoned {
                    since: Duration::ZERO,
                },
                rule: number.to_string().repeat(500),
                created_ms: number,
                ..nothing
            });
        }

        let newest: Vec<u64> = tally.listed.rows().map(|row| row.created_ms).collect();
        assert_eq!(newest, (4_900..5_000).rev().collect::<Vec<_>>());
        assert_eq!(
            (tally.listed.count(), tally.groups.values().sum::<u64>()),
            (5_000, 5_000)
        );
        assert_eq!(tally.groups.len(), MAX_GROUPS + 1);
        assert!(
            tally
                .groups
                .keys()
                .all(|(.., rule)| rule.len() <= MAX_TEXT_CHARACTERS)
        );
    }

    #[test]
    fn a_changed_record_moves_to_its_new_group_and_stays_a_match() {
        let record = |digit: &str, state| Found {
            state,
            ..Found::unreadable(&digit.repeat(RECORD_ID_LEN), Obstacle::Denied, None)
        };
        let [resolved, released] = ["a", "b"].map(|digit| {
            record(
                digit,
                State::Abandoned {
                    since: Duration::ZERO,
                },
            )
        });
        let query = Query {
            record_id: Some("aaaa".into()),
            ..Query::default()
        };

        let [overview, search] = [None, Some(&query)].map(|query| {
            let mut tally = Tally::default();
            tally.add(&resolved, query);
            tally.add(&released, query);
            tally.replace(&resolved.name, Some(&record("a", State::Completed)), query);
            tally.replace(&released.name, None, query);
            tally
        });

        assert_eq!((overview.records, overview.listed.count()), (1, 0));
        assert_eq!(
            overview.groups,
            [(("completed", "", String::new()), 1)].into()
        );
        assert_eq!(
            search.rows().map(|row| &row.state).collect::<Vec<_>>(),
            [&State::Completed]
        );
    }
}
