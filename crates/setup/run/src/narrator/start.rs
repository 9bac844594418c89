//! Reports the start, with its warnings.

use std::net::SocketAddr;

use envoy_admin::Admin;
use envoy_templates::run::{Trust, forwarded_names, has_peer_as_caller};

use super::Narrator;
use crate::access_log::Contact;
use crate::database::Database;
use crate::event::{Event, Started};
use crate::process::network;

impl Narrator<'_> {
    /// The address for clients, once Envoy listens there and knows its store.
    pub fn serving_address(&self, admin: &Admin) -> Option<SocketAddr> {
        // Envoy doesn't wait for the slots of a Redis Cluster.
        let has_store = self.subject.redis.is_none()
            || admin
                .stats("^cluster.redis.membership_total$")?
                .sum("membership_total")
                > 0;

        admin.listener_address("ingress").filter(|_| has_store)
    }

    /// Envoy serves clients at `listen`. `admin_address` is the port of `admin`, if it has one.
    pub fn report_start(
        &mut self,
        listen: SocketAddr,
        (admin, admin_address): (Admin, Option<SocketAddr>),
        console: Option<&str>,
        database: Option<&Database>,
    ) {
        let proxy = self.subject.proxy;
        self.admin = Some(admin.clone());

        // Envoy has asked for the keys before it opened its port.
        self.check_conditions();
        if let Some(probes) = &self.probes {
            probes.set_ready(Some(admin), self.lacks_jwks);
        }

        self.reporter.event(Event::Started(Started {
            listen,
            is_tls: proxy.tls.is_some(),
            probes: self.probes.as_ref().map(|probes| probes.address),
            admin: admin_address,
            console,
            settle: proxy.settle.as_ref(),
            upstream: &proxy.upstream,
            config: &self.subject.rules.settings.config,
            redis: self.subject.redis,
            database,
        }));
        self.report_warnings_and_held_log(&[]);
    }

    /// Warns of what is around Envoy: its ports, the issuer, its peers and the service.
    pub fn warn_of_surroundings(&mut self) {
        self.warn_of_open_ports();
        self.warn_of_missing_jwks();
        self.warn_of_forwarding_headers();
        if network::try_connect(&self.subject.proxy.upstream).is_err() {
            self.report_contact(Contact::NoConnection);
        }
    }

    fn warn_of_missing_jwks(&self) {
        if self.lacks_jwks
            && let Some(tokens) = &self.subject.proxy.tokens
            && let Some(server) = tokens.keys.server()
        {
            self.warn(&format!(
                "{server} gives no keys, so covered requests get 503: start it, or correct --jwks"
            ));
        }
    }

    fn warn_of_forwarding_headers(&self) {
        let proxy = self.subject.proxy;
        let config = &self.subject.rules.settings.config;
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
        if is_open(self.subject.proxy.admin) {
            self.warn(
                "everybody who reaches --admin can stop Envoy: keep that address away from clients",
            );
        }
        if is_open(self.subject.proxy.console) {
            self.warn("--console has no TLS, so the network can read its token: use a tunnel to 127.0.0.1");
        }
    }
}
