//! Waits for a note that could not be read at the start, on a thread of its own.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use idempotency_protect::journal::{Note, Service};
use idempotency_records::store::{Login, Store};

/// Payments run as soon as the store is back, so the comparison must follow closely.
const SHORTEST_PAUSE: Duration = Duration::from_millis(250);
/// For a store that works, and refuses the note.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The attempts end when this is dropped.
pub struct AwaitedNote {
    notes: Receiver<Note>,
    _alive: Sender<()>,
}

impl AwaitedNote {
    pub fn start(store: Store, key_prefix: String, service: Service) -> Self {
        let (found, notes) = mpsc::channel();
        let (alive, dropped) = mpsc::channel();

        std::thread::spawn(move || {
            let mut pause = SHORTEST_PAUSE;
            while dropped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                if store.try_login() == Login::Unknown {
                    pause = SHORTEST_PAUSE;
                } else if let Ok(note) = Note::read(&store, &key_prefix, Some(&service)) {
                    return drop(found.send(note));
                } else {
                    pause = LONGEST_PAUSE.min(pause * 2);
                }
            }
        });
        Self {
            notes,
            _alive: alive,
        }
    }

    /// Returns the note if it has come, or comes within this time.
    pub fn take(&self, patience: Duration) -> Option<Note> {
        self.notes.recv_timeout(patience).ok()
    }
}
