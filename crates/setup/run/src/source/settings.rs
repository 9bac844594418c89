//! Notices an edit of the settings, and plans the built-in bootstrap with it.

use std::path::{Path, PathBuf};

use envoy_templates::run::Run;
use envoy_yaml::File;
use idempotency_check::Code;
use idempotency_protect::built_in::{Options, Rules};
use idempotency_protect::journal::Service;
use idempotency_protect::store::{Redis, acl};
use idempotency_protect::{Accepted, Bootstrap, Protected, plan};
use serde_json::Value;

use crate::Error;
use crate::watch::Watch;

pub struct Settings<'a> {
    /// The settings, as they were at the start.
    pub file: &'a File,
    pub service: Service,
    /// Where it keeps the settings that were enforced last, for a start during an outage.
    pub copy: Option<PathBuf>,
    pub options: &'a Options,
    pub redis: Option<&'a Redis>,
    /// What stays the same while Envoy runs.
    pub envoy: Run,
    /// `None` if the settings are no file that can change.
    pub watch: Option<Watch>,
}

impl Settings<'_> {
    pub fn settings_path(&self) -> Option<&Path> {
        self.watch.as_ref().and(self.options.path.as_deref())
    }

    /// Returns the settings if they have changed. After `SIGHUP`, they count as changed at once.
    pub fn poll(&mut self, has_hangup: bool) -> Option<Result<Vec<u8>, Error>> {
        let watch = self.watch.as_mut()?;
        let content = if has_hangup {
            watch.read()
        } else {
            watch.poll()?
        };

        Some(content.map_err(Error::from))
    }

    /// `allow` has the codes that the user has accepted with this edit.
    pub fn plan(&self, file: &File, allow: &[String]) -> Result<(Protected, Accepted), Error> {
        let rules = Rules::load(file, self.options)?;

        // A change that was accepted at the start must not hide the next one of its kind.
        let is_risk = |name: &&String| !Code::from_name(name).is_some_and(Code::is_change);
        let flags = self.options.allow.iter().filter(is_risk).chain(allow);
        let accepted = Accepted::new(&Vec::from_iter(flags.cloned()), &[file]);

        let envoy = &self.envoy;
        Ok((plan(Bootstrap::BuiltIn { envoy, rules })?, accepted))
    }

    /// If that fails, such a start has nothing to compare with.
    pub fn keep(&self, serving: &Protected) {
        if let Some(copy) = self.copy.as_ref().filter(|_| serving.is_enforcing()) {
            let draft = copy.with_extension("new");
            let _ = std::fs::write(&draft, &serving.settings.json)
                .and_then(|()| std::fs::rename(draft, copy));
        }
    }

    pub fn plan_earlier(&self, serving: &Protected, earlier: Value) -> Option<Protected> {
        let rules = &serving.built_in.as_ref()?.rules;
        let rules = rules.fall_back(earlier, self.file, self.options)?;

        let envoy = &self.envoy;
        plan(Bootstrap::BuiltIn { envoy, rules }).ok()
    }

    /// Fails if the user of Redis lacks a right that only `next` needs.
    pub fn check_rights(&self, running: &Protected, next: &Protected) -> Result<(), Error> {
        acl::check_change(self.redis, &running.settings.config, &next.settings.config)
    }
}
