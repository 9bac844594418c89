//! Waits until Envoy serves clients with the filter.

use std::net::SocketAddr;

use envoy_admin::Admin;
use envoy_templates::run::{Trust, forwarded_names, has_peer_as_caller};

use super::Flags;
use crate::access_log::Contact;
use crate::envoy_files::FILTER_STATS;
use crate::error::Error;
use crate::event::{Event, Started};
use crate::journal::Configuration;
use crate::network;
use crate::reload::Counters;
use crate::settle::PreparedSettle;
use crate::supervisor::{Interruption, Kind as _, Supervisor};

impl Flags<'_> {
    /// Waits until Envoy serves clients, starts the console and the settler, and reports the start
    /// with its warnings.
    pub(super) fn start_serving(
        &mut self,
        supervisor: &mut Supervisor,
    ) -> Result<(), Interruption> {
        // While Envoy starts, so that no record is older than the history.
        let followed = self.journal.follow(&Configuration::from(&self.plugin));
        let listen = self
            .wait_until_serving(supervisor)
            .map_err(|interruption| self.give_up_start(interruption))?;
        let proxy = &self.setup.options.proxy;

        let opened =
            self.prepared.console.take().map(|console| {
                console.start(&self.plugin, self.admin.clone(), self.reporter.audit())
            });
        let console_url = match &opened {
            Some(Ok(console)) => Some(console.url.as_str()),
            Some(Err(_)) | None => None,
        };

        // Envoy has asked for the keys before it opened its port.
        self.check_conditions();
        let probes = self.setup.probes.as_ref();
        if let Some(probes) = probes {
            probes.set_ready(self.admin.clone(), self.lacks_jwks);
        }

        self.reporter.event(Event::Started(Started {
            listen,
            is_tls: proxy.tls.is_some(),
            probes: probes.map(|probes| probes.address),
            admin: self.files.admin_address(),
            console: console_url,
            settle: proxy.settle.as_ref(),
            upstream: &proxy.upstream,
            config: &self.plugin.config,
            redis: self.setup.redis.as_ref(),
            database: self.setup.database.as_ref(),
        }));

        match opened {
            Some(Ok(console)) => self.console = Some(console),
            // The service is protected without the console, too.
            Some(Err(error)) => self.warn(&format!("the console can't start: {error}")),
            None => {}
        }
        if let Some(settle) = self.prepared.settle.take() {
            self.start_settle(settle);
        }

        self.report_warnings_and_held_log(&[]);
        self.warn_of_earlier_records(&followed);
        self.warn_of_open_ports();
        self.warn_of_missing_jwks();
        self.warn_of_forwarding_headers();
        if network::try_connect(&proxy.upstream).is_err() {
            self.report_contact(Contact::NoConnection);
        }
        Ok(())
    }

    /// Returns the address for clients, once Envoy has its filter and knows its store.
    fn wait_until_serving(
        &mut self,
        supervisor: &mut Supervisor,
    ) -> Result<SocketAddr, Interruption> {
        let admin = supervisor
            .wait_for_envoy(self, |flags| Admin::at(&flags.drain_options()?.admin).ok())?;
        self.admin = admin;
        supervisor.wait_until_live(self)?;

        let listen =
            supervisor.wait_for_envoy(self, |flags| flags.admin.listener_address("ingress"))?;
        let counters = supervisor.wait_for_envoy(self, |flags| Counters::read(&flags.admin))?;
        if counters.loads(FILTER_STATS).rejected > 0 {
            supervisor.tick(self)?;
            return Err(Interruption::Failed(Error::usage(format!(
                "Envoy did not load the filter{}{}",
                self.version_advice(),
                self.take_held_log()
            ))));
        }

        if self.setup.redis.is_some() {
            // Envoy doesn't wait for the slots of a Redis Cluster.
            supervisor.wait_for_envoy(self, |flags| {
                let stats = flags.admin.stats("^cluster.redis.membership_total$");
                stats.filter(|stats| stats.sum("membership_total") > 0)
            })?;
        }
        Ok(listen)
    }

    /// Turns a hang into a failure, and takes the configuration of a failed start out of the history.
    fn give_up_start(&mut self, interruption: Interruption) -> Interruption {
        let error = match interruption {
            // Envoy may have served requests, and the stop finds that out.
            Interruption::Signal => return Interruption::Signal,
            Interruption::EnvoyHangs(hang) => Error::usage(format!(
                "Envoy did not start: {hang}{}",
                self.take_held_log()
            )),
            Interruption::Failed(error) => error,
        };

        self.journal
            .leave(&Configuration::from(&self.plugin), false);
        Interruption::Failed(error)
    }

    fn start_settle(&mut self, prepared: PreparedSettle) {
        match prepared.start(&self.plugin, self.reporter.audit()) {
            Ok(settle) => {
                if let Some(probes) = &self.setup.probes {
                    probes.add_metrics(&settle.metrics);
                }
                self.settle = Some(settle);
            }
            Err(why) => self.warn(&format!("--settle: no record is settled: {why}")),
        }
    }

    fn warn_of_missing_jwks(&self) {
        if self.lacks_jwks
            && let Some(tokens) = &self.setup.options.proxy.tokens
            && let Some(server) = tokens.keys.server()
        {
            self.warn(&format!(
                "{server} gives no keys, so covered requests get 503: start it, or correct --jwks"
            ));
        }
    }

    fn warn_of_forwarding_headers(&self) {
        let proxy = &self.setup.options.proxy;
        let config = &self.plugin.config;
        if has_peer_as_caller(config) {
            self.warn("x-forwarded-for gets the peer's address, so all clients behind one proxy are one caller: use another scope");
        }
        if matches!(proxy.trust, Trust::Unstated) && !proxy.listen.ip().is_loopback() {
            for name in forwarded_names(config) {
                self.warn(&format!(
                    "every peer can set {name}, which a rule reads: name your proxy with --trusted-proxy"
                ));
            }
        }
    }

    /// Warns of the ports for operators that other machines reach.
    fn warn_of_open_ports(&self) {
        let is_open = |address: Option<SocketAddr>| {
            address.is_some_and(|address| !address.ip().is_loopback())
        };
        if is_open(self.setup.options.proxy.admin) {
            self.warn(
                "everybody who reaches --admin can stop Envoy: keep that address away from clients",
            );
        }
        if is_open(self.setup.options.proxy.console) {
            self.warn("--console has no TLS, so the network can read its token: use a tunnel to 127.0.0.1");
        }
    }
}
