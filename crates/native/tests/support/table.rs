//! Lets the tests look into a table.

use super::*;

#[allow(dead_code, reason = "not each test needs both")]
impl TableStore {
    /// Returns another handle to the table.
    pub fn another_worker(&self) -> Self {
        Self { table: Arc::clone(&self.table), events: StoreEvents::default(), ..*self }
    }

    /// Returns the record count and the total response bytes.
    pub fn taken(&self) -> (u64, u64) {
        let Table { records, bytes, .. } = &*self.table;
        (records.whole.load(Ordering::Relaxed), bytes.whole.load(Ordering::Relaxed))
    }
}
