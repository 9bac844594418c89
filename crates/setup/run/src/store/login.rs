//! Finds out whether the store refuses the password, on a thread of its own, so that a store that
//! is down doesn't delay Envoy's start.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::time::Duration;

use idempotency_records::store::{Login, Store};

use crate::probes::Probes;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What has become of the login since the last poll.
pub enum Progress {
    Pending,
    /// The warning for the user. It comes only once.
    Refused(String),
    /// The store has accepted the password, or it was down at the first attempt.
    Passed,
}

/// The attempts end when this is dropped.
pub struct LoginCheck {
    /// Has the first refusal, and disconnects once the check has passed.
    refusals: Receiver<String>,
    _alive: Sender<()>,
}

impl LoginCheck {
    /// Without a `store`, it passes at once. The `probes` aren't ready until it has passed.
    pub fn start(store: Option<Store>, probes: Option<Probes>) -> Self {
        let (refused, refusals) = mpsc::channel();
        let (alive, dropped) = mpsc::channel();

        if let Some(store) = store {
            let set_awaits_login = move |awaits| {
                if let Some(probes) = &probes {
                    probes.set_awaits_login(awaits);
                }
            };

            set_awaits_login(true);
            std::thread::spawn(move || {
                wait_until_accepted(&store, &refused, &dropped);
                set_awaits_login(false);
            });
        }
        Self {
            refusals,
            _alive: alive,
        }
    }

    pub fn poll(&self) -> Progress {
        match self.refusals.try_recv() {
            Ok(why) => Progress::Refused(format!(
                "the store refuses the password, so this command isn't ready. Envoy serves, but enforced payments may get 503: {why}\n  \
                 -> correct the password in the store, or correct its file and restart this command"
            )),
            Err(TryRecvError::Empty) => Progress::Pending,
            Err(TryRecvError::Disconnected) => Progress::Passed,
        }
    }
}

/// An outage that follows a refusal doesn't end the wait, because the password is still wrong.
fn wait_until_accepted(store: &Store, refused: &Sender<String>, dropped: &Receiver<()>) {
    let Login::Refused(why) = store.try_login() else {
        return;
    };
    let _ = refused.send(why);

    while dropped.recv_timeout(RETRY_PAUSE) == Err(RecvTimeoutError::Timeout) {
        if store.try_login() == Login::Accepted {
            return;
        }
    }
}
