//! Bounds the work of one callback. What is left waits for the next one.

/// Envoy runs the replies and resumes of a callback recursively after it, and V8's stack overflows
/// at about 300.
const MAX_ACTIONS: usize = 64;
/// A reply counts once more for each part of this size, because it is copied several times.
const BYTES_PER_ACTION: usize = 64 << 10;
/// The bytes that spend a callback's effort by themselves.
pub const MAX_BYTES: usize = MAX_ACTIONS * BYTES_PER_ACTION;
/// The most events for exchanges.
const MAX_STEPS: usize = 1024;

/// What the current callback has done.
#[derive(Debug, Default)]
pub struct Effort {
    actions: usize,
    bytes: usize,
    steps: usize,
    /// The bytes of all callbacks so far, wrapping around.
    all_bytes: usize,
}

impl Effort {
    /// Resets the counts for the next callback.
    pub const fn renew(&mut self) {
        self.actions = 0;
        self.bytes = 0;
        self.steps = 0;
    }

    pub const fn all_bytes(&self) -> usize {
        self.all_bytes
    }

    /// Counts a resume, or a reply or request with a body of this size.
    pub const fn add_action(&mut self, bytes: usize) {
        self.actions = self.actions.saturating_add(1 + bytes / BYTES_PER_ACTION);
        self.all_bytes = self.all_bytes.wrapping_add(bytes);
    }

    /// Counts the hashing, compressing or inflating of a body of this size.
    pub const fn add_bytes(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.all_bytes = self.all_bytes.wrapping_add(bytes);
    }

    /// Counts one event for an exchange.
    pub const fn add_step(&mut self) {
        self.steps = self.steps.saturating_add(1);
    }

    pub const fn is_spent(&self) -> bool {
        self.actions.saturating_add(self.bytes / BYTES_PER_ACTION) >= MAX_ACTIONS
            || self.steps >= MAX_STEPS
    }
}
