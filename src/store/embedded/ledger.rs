//! A group's ledger: how much each of its buckets may hold in body slots.
//!
//! ```text
//! "IDL" | format u8 | total u64 | per bucket: granted u32 | version u32 | held u32 | holder u64
//! ```
//! Numbers are little-endian. A bucket stores its own grant, so most requests don't read the
//! ledger.
//!
//! **A bucket's own `granted` is never more than its ledger says.** An increase is written here
//! first, with the `version` that the bucket's next write makes, and then in the bucket. A decrease
//! is written in the bucket first, and then here with the version that this made. The newer version
//! wins: a worker that has read an older version of the bucket also fails to write the bucket. A
//! crash between the two writes leaks a grant, which a sweep reclaims.
//!
//! `holder` is the bucket's largest caller and `held` its bytes, as of the last change. Summing
//! these finds a caller that fills the group, without per-caller accounts.

use super::entry::Fields;
use crate::request::caller::Caller;

/// Bytes of the header.
pub(super) const HEADER_BYTES: usize = 12;
/// Bytes of one bucket's account.
pub(super) const ACCOUNT_BYTES: usize = 20;
/// Each grant adds `1 / SPARE` of the bucket's share of the free space.
const SPARE: u64 = 4;

const MAGIC: [u8; 4] = *b"IDL\x04";

/// The shortfall of a grant, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shortfall {
    pub(super) bytes: u64,
    /// The over-share caller whose bodies must be evicted.
    pub(super) over_share: Option<Caller>,
}

/// One bucket's account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Account {
    pub(super) granted: u32,
    pub(super) version: u32,
    pub(super) held: u32,
    pub(super) holder: Caller,
}

/// Returns each bucket's initial grant from the group's `budget`.
pub(super) fn first_grant(budget: u64, buckets: u32) -> u32 {
    u32::try_from(budget / SPARE / u64::from(buckets.max(1))).unwrap_or(u32::MAX)
}

/// A mutable copy of a ledger: one account for each bucket of a group, with the bytes granted to
/// it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ledger(Vec<u8>);

impl Ledger {
    /// Creates the ledger of a group that has none yet, in which each bucket has `granted` bytes.
    pub(super) fn unwritten(buckets: u32, granted: u32) -> Self {
        let total = u64::from(granted) * u64::from(buckets);
        let account = Account {
            granted,
            ..Account::default()
        }
        .encode();

        let mut bytes = Vec::with_capacity(HEADER_BYTES + buckets as usize * ACCOUNT_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&total.to_le_bytes());
        for _ in 0..buckets {
            bytes.extend_from_slice(&account);
        }
        Self(bytes)
    }

    /// Parses a ledger with `buckets` accounts.
    pub(super) fn read(bytes: Vec<u8>, buckets: u32) -> Option<Self> {
        (bytes.starts_with(&MAGIC)
            && bytes.len() == HEADER_BYTES + buckets as usize * ACCOUNT_BYTES)
            .then_some(Self(bytes))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the bytes granted to all buckets of the group.
    pub(super) fn total(&self) -> u64 {
        let total = self.0.get(MAGIC.len()..).and_then(<[u8]>::first_chunk);
        total.map_or(u64::MAX, |total| u64::from_le_bytes(*total))
    }

    /// Returns how much must be freed before `bytes` more fit in the group's budget and the
    /// caller's share.
    pub(super) fn shortfall(&self, bytes: u64, budget: u64, caller: Caller) -> Shortfall {
        let total = self.total();
        let free_bytes = budget.saturating_sub(total);

        // No caller exceeds the total, so most requests can skip the scan.
        let excess_bytes = if caller.excess(total, free_bytes) == 0 {
            0
        } else {
            caller.excess(self.held_by(caller), free_bytes)
        };

        Shortfall {
            bytes: bytes.saturating_sub(free_bytes).max(excess_bytes),
            over_share: (excess_bytes > 0).then_some(caller),
        }
    }

    /// Sums the caller's bytes in the buckets whose largest holder it is.
    fn held_by(&self, caller: Caller) -> u64 {
        let (accounts, _) = self
            .0
            .get(HEADER_BYTES..)
            .unwrap_or_default()
            .as_chunks::<ACCOUNT_BYTES>();
        accounts
            .iter()
            .map(Account::decode)
            .filter(|account| account.holder == caller)
            .map(|account| u64::from(account.held))
            .sum()
    }

    /// Raises the grant of the bucket at `position` to at least `wanted.granted` bytes. An increase
    /// includes some spare bytes, so that the bucket need not ask again soon. Returns the new grant
    /// or the shortfall.
    pub(super) fn grant(
        &mut self,
        position: usize,
        wanted: Account,
        budget: u64,
        caller: Caller,
    ) -> Result<u32, Shortfall> {
        let known = self.account(position);
        let extra_bytes = u64::from(wanted.granted.saturating_sub(known.granted));

        let mut granted = known.granted;
        if extra_bytes > 0 {
            let missing = self.shortfall(extra_bytes, budget, caller);
            if missing.bytes > 0 {
                return Err(missing);
            }

            let free_bytes = budget
                .saturating_sub(self.total())
                .saturating_sub(extra_bytes);
            let buckets = u32::try_from(self.0.len() / ACCOUNT_BYTES).unwrap_or(u32::MAX);
            let spare_bytes = first_grant(free_bytes, buckets);
            granted = wanted.granted.saturating_add(spare_bytes);
        }

        // Written even if nothing changes: a sweep that takes grants back must see that the bucket
        // relies on this one.
        self.set_account(position, Account { granted, ..wanted });
        Ok(granted)
    }

    /// Replaces a bucket's account and adjusts the total, unless the stored account is newer.
    pub(super) fn set_account(&mut self, position: usize, account: Account) {
        let known = self.account(position);
        // Versions wrap around, so a difference in the upper half of the range is negative.
        let is_older = account.version.wrapping_sub(known.version) > u32::MAX / 2;
        if is_older {
            return;
        }

        let total = self
            .total()
            .saturating_sub(known.granted.into())
            .saturating_add(account.granted.into());

        let offset = HEADER_BYTES + position * ACCOUNT_BYTES;
        let Some(stored_account) = self.0.get_mut(offset..).and_then(<[u8]>::first_chunk_mut)
        else {
            return;
        };
        *stored_account = account.encode();

        if let Some(stored_total) = self
            .0
            .get_mut(MAGIC.len()..)
            .and_then(<[u8]>::first_chunk_mut)
        {
            *stored_total = total.to_le_bytes();
        }
    }

    pub(super) fn account(&self, position: usize) -> Account {
        let rest = self
            .0
            .get(HEADER_BYTES + position * ACCOUNT_BYTES..)
            .unwrap_or_default();
        rest.first_chunk().map(Account::decode).unwrap_or_default()
    }
}

impl Account {
    fn decode(bytes: &[u8; ACCOUNT_BYTES]) -> Self {
        let (words, _) = bytes.as_chunks::<4>();
        let word = |index: usize| u32::from_le_bytes(words.get(index).copied().unwrap_or_default());
        let holder = bytes
            .last_chunk()
            .map_or(0, |bytes| u64::from_le_bytes(*bytes));

        Self {
            granted: word(0),
            version: word(1),
            held: word(2),
            holder: Caller::from_number(holder),
        }
    }

    fn encode(self) -> [u8; ACCOUNT_BYTES] {
        let mut bytes = [0; ACCOUNT_BYTES];
        let mut fields = Fields(&mut bytes);
        fields.put(self.granted.to_le_bytes());
        fields.put(self.version.to_le_bytes());
        fields.put(self.held.to_le_bytes());
        fields.put(self.holder.number().to_le_bytes());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An account whose one caller holds all that is granted.
    const fn says(granted: u32, version: u32) -> Account {
        Account {
            granted,
            version,
            held: granted,
            holder: Caller::from_number(1),
        }
    }

    #[test]
    fn a_bucket_that_asks_gets_some_spare_as_long_as_there_is_much() {
        let mut ledger = Ledger::unwritten(2, first_grant(1_600, 2));
        assert_eq!(ledger.total(), 400);

        // The bucket also gets a spare of 50 bytes.
        assert_eq!(
            ledger.grant(0, says(1_000, 1), 1_600, Caller::UNKNOWN),
            Ok(1_050)
        );
        assert_eq!(ledger.total(), 1_250);

        // The other bucket needs 800 bytes more, and only 350 are free.
        let missing = Shortfall {
            bytes: 450,
            over_share: None,
        };
        assert_eq!(
            ledger.grant(1, says(1_000, 1), 1_600, Caller::UNKNOWN),
            Err(missing)
        );

        // The first bucket gives back. The other then takes all that is left, without a spare.
        ledger.set_account(0, says(500, 2));
        assert_eq!(
            ledger.grant(1, says(1_100, 1), 1_600, Caller::UNKNOWN),
            Ok(1_100)
        );

        assert_eq!(Ledger::read(ledger.bytes().to_vec(), 2), Some(ledger));
    }

    #[test]
    fn versions_are_compared_across_the_wrap() {
        let mut ledger = Ledger::unwritten(2, 0);
        for (version, granted, total) in [
            (0x7000_0000, 1, 1),
            (0xe000_0000, 2, 2),
            (1, 3, 3),
            (0xffff_fffe, 4, 3),
            (1, 5, 5),
        ] {
            ledger.set_account(1, says(granted, version));
            assert_eq!(ledger.total(), total, "{version:x}");
        }
    }

    #[test]
    fn a_ledger_of_other_size_or_magic_is_not_read() {
        assert_eq!(
            Ledger::read(Ledger::unwritten(3, 1).bytes().to_vec(), 4),
            None
        );
        assert_eq!(
            Ledger::read(vec![0; HEADER_BYTES + 3 * ACCOUNT_BYTES], 3),
            None
        );
        assert_eq!(Ledger::read(Vec::new(), 0), None);
    }

    /// What a worker has done so far of a change of its bucket's grant.
    #[derive(Clone, Copy)]
    enum Step {
        Idle,
        /// It read the bucket at this version and wants more.
        Asks(u32),
        /// The ledger granted so much.
        Granted(u32, u32),
        /// It read the bucket at this version and gives back.
        GivesBack(u32),
        /// The bucket says so.
        Settles(Account),
    }

    /// Workers change the grant of one bucket, each step between any of the others', and some stop
    /// halfway.
    #[test]
    fn a_bucket_never_counts_on_more_than_its_ledger_says() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut taken_back, mut lost) = (0, 0);
        for _ in 0..2_000 {
            let mut ledger = Ledger::unwritten(1, 100);
            let (mut version, mut granted) = (0, 100);
            let mut workers = [Step::Idle; 4];

            for _ in 0..100 {
                let worker = random.choice(&mut workers).unwrap();
                let is_current = |read: u32| read == version;
                *worker = match *worker {
                    _ if random.u8(..) < 8 => Step::Idle,
                    Step::Idle if random.bool() => Step::Asks(version),
                    Step::Idle => Step::GivesBack(version),
                    Step::Asks(read) => {
                        let wanted = says(random.u32(..300), read + 1);
                        match ledger.grant(0, wanted, 10_000, Caller::UNKNOWN) {
                            Ok(granted) => Step::Granted(read, granted),
                            Err(_) => Step::Idle,
                        }
                    }
                    Step::Granted(read, more) => {
                        if is_current(read) {
                            (version, granted) = (version + 1, more);
                        } else {
                            lost += 1;
                        }
                        Step::Idle
                    }
                    Step::GivesBack(read) if is_current(read) => {
                        (version, granted) = (version + 1, random.u32(..=granted));
                        Step::Settles(says(granted, version))
                    }
                    Step::GivesBack(_) => Step::Idle,
                    Step::Settles(account) => {
                        let before = ledger.total();
                        ledger.set_account(0, account);
                        taken_back += u32::from(ledger.total() < before);
                        Step::Idle
                    }
                };

                assert!(
                    ledger.total() >= granted.into(),
                    "{granted} of {}",
                    ledger.total()
                );
            }
        }

        // The interleavings that matter have occurred often.
        assert!(taken_back > 1_000 && lost > 1_000, "{taken_back}, {lost}");
    }
}
