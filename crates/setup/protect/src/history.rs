//! What a change is compared with, apart from the configuration that is running.

use envoy_yaml::Set;
use idempotency_check::{Finding, RunStores};

use crate::noted::{Noted, Relation};
use crate::protected::Protected;

/// The configurations whose records may still exist.
#[derive(Default)]
pub struct History<'a> {
    pub files: Vec<Earlier<'a>>,
    /// The filter's settings, as the store or a running `run` remembers them.
    pub noted: Vec<Noted>,
    /// What those who have fetched the others could not rule out. An error counts as a certain change.
    pub doubts: Vec<Finding>,
    /// How the stores differ that two files of settings name.
    pub run_stores: RunStores,
    /// Whether the store is being set up, so that a refusal takes no working gateway down.
    pub is_new_store: bool,
}

/// The files of one such configuration.
#[derive(Clone, Copy)]
pub struct Earlier<'a> {
    pub tree: &'a Set,
    pub origin: Origin<'a>,
}

#[derive(Clone, Copy)]
pub enum Origin<'a> {
    /// The user has named them, or a generated file replaces them.
    Named,
    /// What `protect` has written last. Its own changes and risks were accepted then.
    LastOutput(&'a Protected),
    /// The output that a `run` of this folder has served last.
    Served(&'a Protected),
    /// The dump of the Envoy at this address.
    Envoy(&'a str),
    /// An output that doesn't start. If it `was_live`, a part of it may have taken payments.
    Failed { was_live: bool },
}

impl<'a> History<'a> {
    pub fn last_output(&self) -> Option<&'a Protected> {
        self.files.iter().find_map(|earlier| match earlier.origin {
            Origin::LastOutput(last) => Some(last),
            Origin::Named | Origin::Served(_) | Origin::Envoy(_) | Origin::Failed { .. } => None,
        })
    }

    /// Adds the filter's settings that this process has served, oldest first, after those of the store's
    /// note. Each was judged against all before it, so its changes to those stay accepted.
    pub fn add_served<'j>(&mut self, served: impl IntoIterator<Item = &'j String>) {
        let mut noted = Vec::from_iter(served.into_iter().filter_map(|json| Noted::served(json)));
        noted.reverse();

        noted.append(&mut self.noted);
        let mut later = Vec::new();
        for earlier in &mut noted {
            earlier.successors.extend_from_slice(&later);
            if earlier.relation == Relation::SameProcess {
                later.push(earlier.config.clone());
            }
        }
        self.noted = noted;
    }

    /// Whether `protect` has judged what this `output` does to the `earlier` settings. The changes of
    /// the last enforced ones to all others were judged before.
    pub(crate) fn has_judged(&self, output: &Protected, earlier: &Noted) -> bool {
        let last = self.noted.iter().filter(|noted| noted.is_last);
        last.chain([earlier])
            .any(|noted| output.was_compared_with(&noted.digest))
    }
}
