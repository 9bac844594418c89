//! The order of a list, and where its page begins.

use idempotency_records::scan::{RECORD_ID_LEN, is_hexadecimal};

use super::row::Row;

/// A page begins behind a record, and not at a number, so it skips nothing when earlier records
/// are released.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Paging {
    pub is_oldest_first: bool,
    /// The creation time and the ID of the last record of the previous page.
    after: Option<(u64, String)>,
}

impl Paging {
    pub const NEWEST: Self = Self {
        is_oldest_first: false,
        after: None,
    };
    pub const OLDEST: Self = Self {
        is_oldest_first: true,
        after: None,
    };

    /// Parses the parameters of an address. An error is advice for the operator.
    pub fn parse(order: &str, after: &str) -> Result<Self, &'static str> {
        const ADVICE: &str = "This address names no page of a list. Search again.";

        let first_page = match order {
            "" | "newest" => Self::NEWEST,
            "oldest" => Self::OLDEST,
            _ => return Err(ADVICE),
        };
        if after.is_empty() {
            return Ok(first_page);
        }

        let (created_ms, record_id) = after.split_once('-').ok_or(ADVICE)?;
        let created_ms = created_ms.parse().map_err(|_| ADVICE)?;
        if record_id.len() != RECORD_ID_LEN || !is_hexadecimal(record_id) {
            return Err(ADVICE);
        }
        Ok(Self {
            after: Some((created_ms, record_id.to_owned())),
            ..first_page
        })
    }

    /// The parameter `after` of the page that follows this row.
    pub fn cursor(row: &Row) -> String {
        format!("{}-{}", row.created_ms, row.record_id)
    }

    pub const fn is_first_page(&self) -> bool {
        self.after.is_none()
    }

    /// Whether `other` is this page, or a later one in the same order.
    pub fn is_at_or_before(&self, other: &Self) -> bool {
        let begins_earlier = self.after.as_ref().is_none_or(|(created_ms, record_id)| {
            other.is_on_earlier_page(self.rank(*created_ms), record_id)
        });
        self.is_oldest_first == other.is_oldest_first && begins_earlier
    }

    /// A record's place in the list, lowest first. Its ID breaks a tie.
    pub const fn rank(&self, created_ms: u64) -> u64 {
        if self.is_oldest_first {
            created_ms
        } else {
            u64::MAX - created_ms
        }
    }

    pub fn is_on_earlier_page(&self, rank: u64, record_id: &str) -> bool {
        self.after.as_ref().is_some_and(|(created_ms, last_id)| {
            (rank, record_id) <= (self.rank(*created_ms), last_id.as_str())
        })
    }
}
