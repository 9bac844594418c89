//! What the latest forms have led to, for the pages to which they redirect.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sha2::{Digest as _, Sha256};

const ID_LEN: usize = 32;

/// Receipts by their IDs, newest first.
pub struct Receipts<T> {
    kept: Mutex<VecDeque<(String, Arc<T>)>>,
    limit: usize,
}

/// Returns the ID of a form's receipt. The same form gets the same ID. Without the `secret`, an ID
/// tells nothing about what was typed.
pub fn id_of<'a>(secret: &'a str, form: impl IntoIterator<Item = &'a str>) -> String {
    let mut hash = Sha256::new();
    for text in [secret].into_iter().chain(form) {
        hash.update(text.len().to_be_bytes());
        hash.update(text);
    }

    let mut id = hex::encode(hash.finalize());
    id.truncate(ID_LEN);
    id
}

impl<T> Receipts<T> {
    pub fn new(limit: usize) -> Self {
        Self {
            kept: Mutex::default(),
            limit,
        }
    }

    pub fn add(&self, id: &str, receipt: T) {
        let mut kept = self.lock();
        kept.push_front((id.to_owned(), Arc::new(receipt)));
        kept.truncate(self.limit);
    }

    pub fn get(&self, id: &str) -> Option<Arc<T>> {
        let kept = self.lock();
        let (_, receipt) = kept.iter().find(|(known, _)| known == id)?;
        Some(Arc::clone(receipt))
    }

    pub fn remove(&self, is_obsolete: impl Fn(&str) -> bool) {
        self.lock().retain(|(id, _)| !is_obsolete(id));
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(String, Arc<T>)>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
