//! Gives the running Envoy each change of the configuration file, and of the certificate for
//! clients.

use std::time::{Duration, Instant};

use envoy_admin::Admin;
use envoy_yaml::File;

use super::Flags;
use crate::error::Error;
use crate::event::Event;
use crate::journal::Configuration;
use crate::options::Options;
use crate::plugin::Plugin;
use crate::reload::{Failure, swap};
use crate::supervisor::{Interruption, Supervisor};
use crate::watch::{Content, Watch};
use crate::{acl, change, refusals};

const CERTIFICATE_STATS: &str =
    r"^listener\..*\.ssl_context_update_by_sds$|^sds\.certificate\.key_rotation_failed$";
const NO_ANSWER: &str = "Envoy did not answer";
/// The time between two looks at the conditions of Envoy.
const PAUSE: Duration = Duration::from_secs(1);

/// The files that may change while Envoy runs.
pub struct Watches {
    config: Option<Watch>,
    certificate: Option<Watch>,
    served_certificate: Option<Content>,
}

enum Changed {
    Config(Content),
    Certificate(Content),
}

/// How many certificates Envoy has taken, and how many it has not.
#[derive(PartialEq, Eq)]
struct CertificateLoads {
    loaded: u64,
    rejected: u64,
}

impl Watches {
    pub fn new(options: &Options) -> Self {
        let tls = options.proxy.tls.clone();
        let certificate = tls.map(|tls| Watch::together(vec![tls.chain, tls.key]));

        Self {
            config: options
                .config_path
                .as_deref()
                .and_then(|path| Watch::new(path, options.config.bytes.clone())),
            served_certificate: certificate.as_ref().map(|watch| watch.content().clone()),
            certificate,
        }
    }

    /// After `SIGHUP`, the configuration counts as changed at once.
    fn poll(&mut self, has_hangup: bool) -> Option<Changed> {
        if let Some(config) = self.config.as_mut().filter(|_| has_hangup) {
            return Some(Changed::Config(config.read()));
        }
        if let Some(content) = self.certificate.as_mut().and_then(Watch::poll) {
            return Some(Changed::Certificate(content));
        }
        self.config.as_mut()?.poll().map(Changed::Config)
    }
}

impl Flags<'_> {
    /// Applies a change of the configuration or the certificate, if there is one.
    pub(super) fn follow_files(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption> {
        match self.prepared.watches.poll(supervisor.take_hangup()) {
            Some(Changed::Config(content)) => self.reload(supervisor, content)?,
            // Envoy would not read what it serves already.
            Some(Changed::Certificate(content))
                if self.prepared.watches.served_certificate.as_ref() == Some(&content) =>
            {
                self.reporter.event(Event::Renewed);
            }
            Some(Changed::Certificate(content)) => match self.renew_certificate(supervisor)? {
                Ok(()) => {
                    self.prepared.watches.served_certificate = Some(content);
                    self.reporter.event(Event::Renewed);
                }
                Err(why) => self.warn(&format!("the previous certificate stays in use: {why}")),
            },
            None if self.checked_at.elapsed() > PAUSE => {
                self.check_conditions();
                self.renew_history_entry();
                self.checked_at = Instant::now();
            }
            None => {}
        }
        Ok(())
    }

    /// Applies the new content of the configuration file, or reports why it can't be used.
    fn reload(
        &mut self,
        supervisor: &mut Supervisor,
        content: Content,
    ) -> Result<(), Interruption> {
        let name = self.setup.options.config.name.clone();
        let prepared = content.map_err(Error::usage).and_then(|bytes| {
            let file = File {
                name: name.clone(),
                bytes,
            };
            self.load_and_check(&file)
        });

        match prepared {
            Ok(plugin) => self.apply(supervisor, plugin, &name)?,
            Err(error) => self.reporter.event(Event::NotReloaded(&error)),
        }
        Ok(())
    }

    /// Gives Envoy the certificate, and waits until it has taken or refused it.
    fn renew_certificate(
        &mut self,
        supervisor: &mut Supervisor,
    ) -> Result<Result<(), String>, Interruption> {
        if let Some(tls) = &self.setup.options.proxy.tls
            && let Err(error) = idempotency_settings::check_pair(tls)
        {
            return Ok(Err(error.why));
        }

        // Without a limit, since nothing would offer this certificate again.
        let before = supervisor.wait(self, Duration::MAX, |flags| {
            read_certificate_loads(&flags.admin)
        })?;
        let Some(before) = before else {
            return Ok(Err(NO_ANSWER.to_owned()));
        };
        if let Err(error) = self.files.renew_certificate() {
            return Ok(Err(error.message));
        }

        let after = supervisor.wait_for_envoy(self, |flags| {
            read_certificate_loads(&flags.admin).filter(|now| *now != before)
        });
        match after {
            Ok(after) if after.rejected == before.rejected => Ok(Ok(())),
            Ok(_) => Ok(Err(
                "Envoy has refused the new one: check each certificate of the chain, and the key"
                    .to_owned(),
            )),
            Err(Interruption::EnvoyHangs(_)) => Ok(Err(NO_ANSWER.to_owned())),
            Err(interruption) => Err(interruption),
        }
    }

    /// Loads a changed file, unless the running Envoy can't take it.
    fn load_and_check(&self, file: &File) -> Result<Plugin, Error> {
        let plugin = Plugin::load(file, self.setup)?;
        if let Some(why) = self.reason_to_refuse(&plugin) {
            return Err(Error::refused(format!("{}: {why}", file.name)));
        }

        // The rule may have been off at the start, which then had no scope to compare.
        refusals::check_scope(self.setup.options, &self.journal, &plugin)?;

        acl::check_change(
            self.setup.redis.as_ref(),
            &self.plugin.config,
            &plugin.config,
        )?;
        Ok(plugin)
    }

    /// Why the running Envoy can't take `new`, if it can't.
    fn reason_to_refuse(&self, new: &Plugin) -> Option<String> {
        let rule_refusal =
            change::refusal(&self.first, &self.history, &self.plugin.config, &new.config);

        // A restart applies the whole edit, so the reasons that can make a retry run again are
        // reported before the plain advice to restart.
        if store_under_run(new) != store_under_run(&self.plugin) {
            let moved = change::store_refusal(&self.plugin.config);
            return Some(match rule_refusal {
                Some(why) => format!("{moved}. Also, {why}"),
                None => moved,
            });
        }
        if rule_refusal.is_some() {
            return rule_refusal;
        }

        let why = if new.forwarded_key != self.plugin.forwarded_key {
            "with forward_key_as, other headers for the key need a new Envoy"
        } else if new.run != self.plugin.run {
            "a change under `run` needs a new Envoy"
        } else {
            return None;
        };
        let advice = change::advice_to_restart(&self.plugin.config);
        Some(format!("{why}: {advice}"))
    }

    /// Gives Envoy a checked configuration. If Envoy takes it, the journal, the console and the
    /// settler get it too; otherwise the failure is reported.
    fn apply(
        &mut self,
        supervisor: &mut Supervisor,
        plugin: Plugin,
        name: &str,
    ) -> Result<(), Interruption> {
        self.max_request_time = self.max_request_time.max(plugin.stop_limit());
        self.held_log = Some(Vec::new());

        if let Err(error) = self.send_to_envoy(supervisor, &plugin)? {
            let message = format!("{name}: {error}{}", self.take_held_log());
            self.reporter
                .event(Event::NotReloaded(&Error { message, ..error }));
            return Ok(());
        }

        let old = std::mem::replace(&mut self.plugin, plugin);
        let followed = self.journal.follow(&Configuration::from(&self.plugin));
        if let Some(console) = &self.console {
            console.set_config(&self.plugin);
        }
        if let Some(settle) = &self.settle {
            settle.settler.follow(&self.plugin.json);
        }

        self.reporter.event(Event::Reloaded { file: name });
        for consequence in change::consequences(&self.history, &old.config, &self.plugin.config) {
            self.warn(&consequence);
            self.told.effects.insert(consequence);
        }
        self.warn_of_earlier_records(&followed);
        self.report_warnings_and_held_log(&old.warnings);
        self.history.add(old.config, self.max_request_time);
        Ok(())
    }

    /// Gives Envoy the filter and its routes. The inner error says why Envoy doesn't use them.
    fn send_to_envoy(
        &mut self,
        supervisor: &mut Supervisor,
        plugin: &Plugin,
    ) -> Result<Result<(), Error>, Interruption> {
        let files = self.files;
        let updates = files.updates(&self.plugin, plugin, &mut self.versions);
        let admin = self.admin.clone();

        let why = match swap(supervisor, self, &admin, &files.folder, &updates)? {
            Ok(()) => return Ok(Ok(())),
            Err(Failure::Draining) => "Envoy is being drained: restart the command".to_owned(),
            Err(Failure::Rejected(_)) => {
                // The reason is in the log, which arrives by another way.
                supervisor.tick(self)?;
                "Envoy rejected it".to_owned()
            }
            Err(Failure::Impossible(why) | Failure::Unknown(why)) => why,
        };
        Ok(Err(Error::usage(why)))
    }
}

/// The fields under `run` that name the store.
fn store_under_run(plugin: &Plugin) -> [Option<&serde_json::Value>; 2] {
    ["store", "redis"].map(|name| plugin.run.as_ref()?.get(name))
}

fn read_certificate_loads(admin: &Admin) -> Option<CertificateLoads> {
    let stats = admin.stats(CERTIFICATE_STATS)?;
    Some(CertificateLoads {
        loaded: stats.sum("by_sds"),
        rejected: stats.sum("failed"),
    })
}
