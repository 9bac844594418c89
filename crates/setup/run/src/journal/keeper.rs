//! Keeps the configuration of the user's own Envoy in the history. It has a thread of its own, so a
//! store that is down delays neither the start nor the supervision.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use envoy_yaml::Loaded;
use idempotency_records::store::Store;

use super::config_history::Service;
use super::{
    Configuration, Earlier, Followed, Journal, TIMEOUT, comparable, describe_note_failure,
};
use crate::change;
use crate::stop_limit::stop_limit;

/// What the user's own Envoy runs, and the store in which that is noted.
#[derive(Clone)]
pub struct OwnConfiguration {
    journal: Journal,
    configuration: Configuration,
    settings: PathBuf,
    max_request_time: Duration,
}

pub struct Keeper {
    settings: PathBuf,
    /// How long a request may take, under any configuration so far.
    max_request_time: Duration,
    messages: Sender<Message>,
    /// Disconnects when the thread has ended.
    ended: Receiver<()>,
}

enum Message {
    Follow(Service, Configuration),
    Stop { has_written: bool },
}

impl OwnConfiguration {
    /// `settings` is the file from which `protect` has made the `filter`'s configuration.
    pub fn new(store: Store, settings: &Path, filter: &Loaded, max_request_time: Duration) -> Self {
        let service = Service::of_own_envoy(settings, &filter.config);

        Self {
            // `protect` has refused each change that the user has not accepted.
            journal: Journal::new(Some(store), service, true),
            configuration: Configuration::new(&filter.json, &filter.config, max_request_time),
            settings: settings.to_owned(),
            max_request_time,
        }
    }

    /// Says what this configuration does to retries of requests from the `earlier` ones.
    fn describe_effects(&self, earlier: &[Earlier]) -> BTreeSet<String> {
        let Some(current) = comparable(&self.configuration.json) else {
            return BTreeSet::new();
        };

        let configs = earlier.iter().filter_map(|earlier| earlier.config.as_ref());
        configs
            .flat_map(|config| change::effects(config, &current))
            .map(|effect| {
                format!(
                    "the store may have live records of an earlier configuration. Since that one, {}\n  \
                     -> if you didn't mean this change, as after a checkout of older files, stop now and undo it",
                    effect.text
                )
            })
            .collect()
    }

    /// Notes each configuration, and renews the note until the stop.
    fn keep(mut self, messages: &Receiver<Message>, warn: impl Fn(String)) {
        let mut had_failure = false;
        let mut has_compared = false;

        let has_written = loop {
            let Followed { earlier, failure } = self.journal.follow(&self.configuration);
            // Each reload has been compared already, but Git may have put back the first output.
            if !has_compared {
                self.describe_effects(&earlier).into_iter().for_each(&warn);
                has_compared = failure.is_none() || !earlier.is_empty();
            }
            if let Some(failure) = failure.as_ref().filter(|_| !had_failure) {
                warn(describe_note_failure(failure));
            }
            had_failure = failure.is_some();

            match messages.recv_timeout(Journal::pause(had_failure)) {
                Ok(Message::Follow(service, configuration)) => {
                    self.journal.instance.service = service;
                    self.configuration = configuration;
                }
                Ok(Message::Stop { has_written }) => break has_written,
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
        let (messages, received) = mpsc::channel();
        let (alive, ended) = mpsc::channel();
        let keeper = Self {
            settings: own.settings.clone(),
            max_request_time: own.max_request_time,
            messages,
            ended,
        };

        std::thread::spawn(move || {
            own.keep(&received, warn);
            drop(alive);
        });
        keeper
    }

    /// Notes that a reload has given Envoy this filter.
    pub fn follow(&mut self, filter: &Loaded) {
        let Loaded { json, config } = filter;
        let request_time = stop_limit(config, Duration::ZERO);
        self.max_request_time = self.max_request_time.max(request_time);

        let _ = self.messages.send(Message::Follow(
            Service::of_own_envoy(&self.settings, config),
            Configuration::new(json, config, self.max_request_time),
        ));
    }

    /// Notes that Envoy has ended. If that takes too long, the entry's lease runs out instead.
    pub fn stop(self, has_written: bool) {
        let _ = self.messages.send(Message::Stop { has_written });
        let _ = self.ended.recv_timeout(TIMEOUT);
    }
}
