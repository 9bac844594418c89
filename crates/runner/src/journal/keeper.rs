//! Keeps the configuration of the user's own Envoy in the history. It has a thread of its own, so a
//! store that is down delays neither the start nor the supervision.

use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use idempotency_manifest::Loaded;
use idempotency_records::store::Store;

use super::config_history::Service;
use super::{Configuration, Journal, TIMEOUT, describe_note_failure};

/// What the user's own Envoy runs, and the store in which that is noted.
#[derive(Clone)]
pub struct OwnConfiguration {
    journal: Journal,
    configuration: Configuration,
}

pub struct Keeper {
    /// Takes whether Envoy may have written records.
    stop: Sender<bool>,
    /// Disconnects when the thread has ended.
    ended: Receiver<()>,
}

impl OwnConfiguration {
    /// `settings` is the file from which `protect` has made the `filter`'s configuration.
    pub fn new(store: Store, settings: &Path, filter: &Loaded, max_request_time: Duration) -> Self {
        let service = Service::of_own_envoy(settings, &filter.config);

        Self {
            // `protect` has refused each change that the user has not accepted.
            journal: Journal::new(Some(store), service, true),
            configuration: Configuration::new(&filter.json, &filter.config, max_request_time),
        }
    }

    /// Notes the configuration, and renews the note until `stop` has a message.
    fn keep(mut self, stop: &Receiver<bool>, warn: impl Fn(String)) {
        let mut had_failure = false;

        let has_written = loop {
            let failure = self.journal.follow(&self.configuration).failure;
            if let Some(failure) = failure.as_ref().filter(|_| !had_failure) {
                warn(describe_note_failure(failure));
            }
            had_failure = failure.is_some();

            match stop.recv_timeout(Journal::pause(had_failure)) {
                Ok(has_written) => break has_written,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break true,
            }
        };

        // The store may be back, and have records of this configuration.
        if had_failure && has_written {
            self.journal.follow(&self.configuration);
        }
        self.journal.leave(&self.configuration, has_written);
    }
}

impl Keeper {
    pub fn start(own: OwnConfiguration, warn: impl Fn(String) + Send + 'static) -> Self {
        let (stop, stopped) = mpsc::channel();
        let (alive, ended) = mpsc::channel();

        std::thread::spawn(move || {
            own.keep(&stopped, warn);
            drop(alive);
        });
        Self { stop, ended }
    }

    /// Notes that Envoy has ended. If that takes too long, the entry's lease runs out instead.
    pub fn stop(self, has_written: bool) {
        let _ = self.stop.send(has_written);
        let _ = self.ended.recv_timeout(TIMEOUT);
    }
}
