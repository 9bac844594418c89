//! The shared data and the clock of a simulated Envoy process.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use idempotency::clock::Timestamp;

use crate::fake_cas::FakeCas;

/// What the workers of one Envoy process share: its shared data and its clock. Both outlive a
/// worker.
#[derive(Clone)]
pub struct Memory {
    pub(super) shared_data: FakeCas,
    pub(super) now: Rc<Cell<Timestamp>>,
    last_random: Rc<Cell<u128>>,
}

impl Default for Memory {
    fn default() -> Self {
        let now = Rc::new(Cell::new(Timestamp::from_millis(1_000_000)));
        Self {
            shared_data: FakeCas::default(),
            now,
            last_random: Rc::default(),
        }
    }
}

impl Memory {
    /// Creates the memory of process `number`, with distinct random bytes.
    pub fn for_process(number: u64) -> Self {
        let memory = Self::default();
        // A mark keeps only the first five bytes of an owner, so they must differ too.
        memory.last_random.set(u128::from(number) << 32);
        memory
    }

    pub fn now(&self) -> Timestamp {
        self.now.get()
    }

    /// Advances time without running workers. Each catches up with one tick.
    pub fn pass(&self, time: Duration) {
        self.now.set(self.now().after(time));
    }

    /// Marks the remote store as continuously available to this process.
    pub fn know_store(&self) {
        let moments = [0, self.now().as_millis()].map(u64::to_le_bytes);
        self.shared_data
            .overwrite("idem:answers:elsewhere", moments.as_flattened());
    }

    /// Never repeats a 16-byte block.
    pub(super) fn fill_with_new(&self, bytes: &mut [u8]) {
        for part in bytes.chunks_mut(16) {
            self.last_random.set(self.last_random.get() + 1);
            part.copy_from_slice(&self.last_random.get().to_le_bytes()[..part.len()]);
        }
    }
}
