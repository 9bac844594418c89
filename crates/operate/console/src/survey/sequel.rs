//! Fills a page of a list from what the scan for an earlier page has found. In a large Redis,
//! another scan would take minutes.

use std::time::{Duration, Instant};

use idempotency_records::Error;
use idempotency_records::record::Found;

use super::query::Query;
use super::tally::{MAX_MATCHES, Shortlist};

/// For how long after its end a scan fills further pages. They say when it began.
const MAX_AGE: Duration = Duration::from_secs(600);

/// Whether the findings of the `earlier` query can fill the page of `query`. `scan_end` is `None`
/// if their scan still runs, or was so quick that it may as well be repeated.
pub fn can_follow(query: &Query, earlier: &Query, scan_end: Option<Instant>) -> bool {
    let same_page = Query {
        paging: query.paging.clone(),
        ..earlier.clone()
    };

    // Each record is read with its response, which an open one doesn't have.
    query.filter.admits_only_open()
        && same_page == *query
        && earlier.paging.is_at_or_before(&query.paging)
        && scan_end.is_some_and(|end| end.elapsed() < MAX_AGE)
}

/// Returns the page of `query`, with the records that `earlier` knows as `read` finds them. Returns
/// `None` if only a scan can tell what belongs on the page.
pub fn fill(
    earlier: &Shortlist,
    query: &Query,
    mut read: impl FnMut(&str) -> Result<Option<Found>, Error>,
) -> Result<Option<Shortlist>, Error> {
    let paging = &query.paging;
    let mut page = Shortlist::default();
    page.on_earlier_pages = earlier.on_earlier_pages;

    for place @ (rank, record_id) in earlier.known_places() {
        if paging.is_on_earlier_page(*rank, record_id) {
            page.on_earlier_pages += 1;
        } else if page.is_full(MAX_MATCHES) {
            page.leave_out(place.clone(), MAX_MATCHES);
        } else if let Some(found) = read(record_id)?
            && query.filter.admits(&found.state, &found.rule)
        {
            // A new attempt has another place in the list.
            if paging.rank(found.created_ms) != *rank {
                return Ok(None);
            }
            page.add_match(&found, paging);
        }
    }

    let unknown = earlier.unknown_places();
    page.left_out += unknown;
    Ok((unknown == 0 || page.is_full(MAX_MATCHES)).then_some(page))
}
