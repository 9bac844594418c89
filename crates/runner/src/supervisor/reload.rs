//! Gives the running Envoy each change of the configuration file, and of the certificate for clients.

use std::time::Duration;

use idempotency_manifest::File;

use super::{ENVOY_TIMEOUT, Interruption, Supervisor, TICK, filter_answers};
use crate::admin::Admin;
use crate::error::Error;
use crate::event::Event;
use crate::options::Options;
use crate::plugin::Plugin;
use crate::watch::{Content, Watch};
use crate::{change, rights};

const ROUTE_STATS: &str = r"\.rds\.(ingress|execution)\.update_attempt$";
const CERTIFICATE_STATS: &str =
    r"^listener\..*\.ssl_context_update_by_sds$|^sds\.certificate\.key_rotation_failed$";
/// The time between two looks at the conditions of Envoy.
const PAUSE: Duration = Duration::from_secs(1);

/// The files that may change while Envoy runs.
pub struct Watches {
    config: Option<Watch>,
    certificate: Option<Watch>,
}

enum Changed {
    Config(Content),
    Certificate(Content),
}

impl Watches {
    pub fn new(options: &Options) -> Self {
        Self {
            config: options
                .config_path
                .as_deref()
                .and_then(|path| Watch::new(path, options.config.bytes.clone())),
            certificate: options
                .proxy
                .tls
                .clone()
                .map(|tls| Watch::together(vec![tls.chain, tls.key])),
        }
    }

    fn poll(&mut self) -> Option<Changed> {
        let certificate = self
            .certificate
            .as_mut()
            .and_then(Watch::poll)
            .map(Changed::Certificate);
        certificate.or_else(|| self.config.as_mut()?.poll().map(Changed::Config))
    }
}

impl Supervisor<'_> {
    pub(super) fn serve(&mut self, mut watches: Watches) -> Result<(), Interruption> {
        let mut served = watches
            .certificate
            .as_ref()
            .map(|watch| watch.content().clone());
        loop {
            match self.wait_on(Some(PAUSE), |_| watches.poll()) {
                Ok(Changed::Config(content)) => self.reload(content)?,
                // Envoy would not read what it serves already.
                Ok(Changed::Certificate(content)) if served.as_ref() == Some(&content) => {
                    self.reporter.event(Event::Renewed);
                }
                Ok(Changed::Certificate(content)) => match self.renew_certificate()? {
                    Ok(()) => {
                        served = Some(content);
                        self.reporter.event(Event::Renewed);
                    }
                    Err(why) => self.warn(&format!("the previous certificate stays in use: {why}")),
                },
                Err(Interruption::Deadline) => self.check_conditions(),
                Err(interruption) => return Err(interruption),
            }
        }
    }

    fn reload(&mut self, content: Content) -> Result<(), Interruption> {
        let name = self.setup.options.config.name.clone();
        let file = content
            .map(|bytes| File { name, bytes })
            .map_err(Error::usage);
        match file.and_then(|file| Ok((self.prepare(&file)?, file.name))) {
            Ok((plugin, name)) => self.apply(plugin, &name)?,
            Err(error) => self.reporter.event(Event::NotReloaded(&error)),
        }
        Ok(())
    }

    /// Gives Envoy the certificate, and waits until it has taken or refused it.
    fn renew_certificate(&mut self) -> Result<Result<(), String>, Interruption> {
        if let Err(mistake) = self
            .setup
            .options
            .proxy
            .tls
            .iter()
            .try_for_each(idempotency_options::check_pair)
        {
            return Ok(Err(mistake.why));
        }
        let answers = |admin: &Admin| {
            admin
                .stats(CERTIFICATE_STATS)
                .map(|it| (it.sum("by_sds"), it.sum("failed")))
        };
        let before = self.wait(None, answers)?;
        if let Err(error) = self.files.renew_certificate() {
            return Ok(Err(error.message));
        }
        match self.wait(Some(ENVOY_TIMEOUT), |admin| {
            answers(admin).filter(|now| *now != before)
        }) {
            Ok((_, failures)) if failures == before.1 => Ok(Ok(())),
            Ok(_) => Ok(Err(
                "Envoy has refused the new one: check each certificate of the chain, and the key"
                    .to_owned(),
            )),
            Err(Interruption::Deadline) => Ok(Err("Envoy did not answer".to_owned())),
            Err(interruption) => Err(interruption),
        }
    }

    /// Loads a changed file, unless the running Envoy can't take it.
    fn prepare(&self, file: &File) -> Result<Plugin, Error> {
        let plugin = Plugin::load(file, self.setup)?;
        // A restart applies the whole edit, so what can run a retry again comes before the advice to restart.
        let store = |plugin: &Plugin| {
            ["store", "redis"].map(|name| plugin.run.as_ref()?.get(name).cloned())
        };
        let moved = (store(&plugin) != store(&self.plugin)).then(|| {
            "a change of the store under `run` needs a new Envoy, and retries run again if that store lacks their records: undo \
             it, or restart the command to apply it"
                .to_owned()
        });
        let of_rules = change::refusal(
            &self.first,
            &self.history,
            &self.plugin.config,
            &plugin.config,
        );
        let of_run = (plugin.run != self.plugin.run).then(|| {
            "a change under `run` needs a new Envoy: undo it, or restart the command to apply it".to_owned()
        });
        let all: Vec<_> = match moved {
            Some(moved) => [moved].into_iter().chain(of_rules).collect(),
            None => of_rules.or(of_run).into_iter().collect(),
        };
        if !all.is_empty() {
            return Err(Error::refused(format!(
                "{}: {}",
                file.name,
                all.join(". Also, ")
            )));
        }
        rights::check_change(
            self.setup.redis.as_ref(),
            &self.plugin.config,
            &plugin.config,
        )?;
        Ok(plugin)
    }

    fn apply(&mut self, plugin: Plugin, name: &str) -> Result<(), Interruption> {
        self.longest = self.longest.max(plugin.hang_timeout());
        self.held_log = Some(Vec::new());
        let pushed = match self.push(&plugin) {
            Err(Interruption::Deadline) => Err(Error::usage("Envoy did not answer")),
            pushed => pushed?,
        };
        if let Err(error) = pushed {
            let message = format!("{name}: {error}{}", self.reason());
            self.reporter
                .event(Event::NotReloaded(&Error { message, ..error }));
            return Ok(());
        }
        let old = std::mem::replace(&mut self.plugin, plugin);
        self.setup
            .database
            .iter()
            .for_each(|database| database.follow(&self.plugin));
        if let Some(console) = &self.console {
            console.follow(&self.plugin);
        }
        if let Some(settle) = &self.settle {
            settle.settler.follow(&self.plugin.json);
        }
        self.reporter.event(Event::Reloaded { file: name });
        for consequence in change::consequences(&self.history, &old.config, &self.plugin.config) {
            self.warn(&consequence);
        }
        self.report_warnings(&old.warnings);
        self.history.add(old.config, self.longest);
        Ok(())
    }

    /// Gives Envoy the filter and then its routes, and waits until it uses them.
    fn push(&mut self, plugin: &Plugin) -> Result<Result<(), Error>, Interruption> {
        let route_updates = |admin: &Admin| Some(admin.stats(ROUTE_STATS)?.sum(""));
        let (before, routes_before) = self.wait(Some(ENVOY_TIMEOUT), |admin| {
            filter_answers(admin).zip(route_updates(admin))
        })?;
        self.version += 1;
        if let Err(error) = self.files.write_filter(plugin, self.version) {
            return Ok(Err(error));
        }
        let after = self.wait(Some(ENVOY_TIMEOUT), |admin| {
            filter_answers(admin).filter(|now| *now != before)
        })?;
        if after.rejected > before.rejected {
            // The reason is in the log, which arrives by another way.
            self.relay(TICK)?;
            return Ok(Err(Error::usage("Envoy rejected it")));
        }
        if let Err(error) = self.files.write_routes(plugin) {
            self.warn(&format!("the time limits stay as they were: {error}"));
            return Ok(Ok(()));
        }
        self.wait(Some(ENVOY_TIMEOUT), |admin| {
            route_updates(admin).filter(|now| *now >= routes_before + 2)
        })?;
        Ok(Ok(()))
    }
}
