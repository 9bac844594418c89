//! Gives the running Envoy each change of the configuration file, and of the certificate for clients.

use idempotency_manifest::File;

use super::{ENVOY_TIMEOUT, Interruption, Supervisor, TICK, filter_answers};
use crate::admin::Admin;
use crate::error::Error;
use crate::event::Event;
use crate::options::Options;
use crate::plugin::Plugin;
use crate::watch::Watch;
use crate::{change, rights};

const ROUTE_STATS: &str = r"\.rds\.(ingress|execution)\.update_attempt$";

/// The files that may change while Envoy runs.
pub struct Watches {
    config: Option<Watch>,
    certificate: Option<Watch>,
}

impl Watches {
    pub fn new(options: &Options) -> Self {
        Self {
            config: options
                .config_path
                .as_deref()
                .and_then(|path| Watch::new(path, options.config.bytes.clone())),
            certificate: options.proxy.tls.clone().map(|tls| Watch::together(vec![tls.chain, tls.key])),
        }
    }
}

impl Supervisor<'_> {
    pub(super) fn serve(&mut self, mut watches: Watches) -> Result<(), Interruption> {
        loop {
            let changed = self.wait_on(None, |own| {
                if watches.certificate.as_mut().and_then(Watch::poll).is_some() {
                    own.renew_certificate();
                }
                watches.config.as_mut()?.poll()
            })?;
            let name = self.setup.options.config.name.clone();
            let file = changed.map(|bytes| File { name, bytes }).map_err(Error::usage);
            let loaded = file.and_then(|file| Ok((self.prepare(&file)?, file.name)));
            match loaded {
                Ok((plugin, name)) => self.apply(plugin, &name)?,
                Err(error) => self.reporter.event(Event::NotReloaded(&error)),
            }
        }
    }

    fn renew_certificate(&self) {
        let checked = self.setup.options.proxy.tls.iter().try_for_each(idempotency_settings::check_pair);
        match checked
            .map_err(|mistake| mistake.why)
            .and_then(|()| self.files.renew_certificate().map_err(|it| it.message))
        {
            Ok(()) => self.reporter.event(Event::Renewed),
            Err(why) => self.warn(&format!("the previous certificate stays in use: {why}")),
        }
    }

    /// Loads a changed file, unless the running Envoy can't take it.
    fn prepare(&self, file: &File) -> Result<Plugin, Error> {
        let plugin = Plugin::load(file, self.setup)?;
        if plugin.run != self.plugin.run {
            let why = "a change under `run` needs a new Envoy: undo it, or restart the command to apply it";
            return Err(Error::refused(format!("{}: {why}", file.name)));
        }
        if let Some(why) = change::refusal(&self.first, &self.history, &self.plugin.config, &plugin.config) {
            return Err(Error::refused(format!("{}: {why}", file.name)));
        }
        rights::check_change(self.setup.redis.as_ref(), &self.plugin.config, &plugin.config)?;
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
            self.reporter.event(Event::NotReloaded(&Error { message, ..error }));
            return Ok(());
        }
        let old = std::mem::replace(&mut self.plugin, plugin);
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
        let (before, routes_before) =
            self.wait(Some(ENVOY_TIMEOUT), |admin| filter_answers(admin).zip(route_updates(admin)))?;
        self.version += 1;
        if let Err(error) = self.files.write_filter(plugin, self.version) {
            return Ok(Err(error));
        }
        let after =
            self.wait(Some(ENVOY_TIMEOUT), |admin| filter_answers(admin).filter(|now| *now != before))?;
        if after.rejected > before.rejected {
            // The reason is in the log, which arrives by another way.
            self.relay(TICK)?;
            return Ok(Err(Error::usage("Envoy rejected it")));
        }
        if let Err(error) = self.files.write_routes(plugin) {
            self.warn(&format!("the time limits stay as they were: {error}"));
            return Ok(Ok(()));
        }
        self.wait(Some(ENVOY_TIMEOUT), |admin| route_updates(admin).filter(|now| *now >= routes_before + 2))?;
        Ok(Ok(()))
    }
}
