//! What the user must do if no `run` has taken the new output.

use std::path::Path;

use idempotency_protect::folder::files::Files;
use idempotency_protect::running::Deployed;
use idempotency_settings::{EnvoySection, SERVICE_TOKEN, Store, StoreSettings};

use crate::config_file;

const HOW_TO_RESTART: &str = "  under systemd: systemctl restart envoy-idempotency-run\n  \
    under Compose: docker compose restart envoy, with the name of Envoy's service. `up -d` restarts nothing";
const MEND_FIRST: &str =
    "next: follow the warning about `idempotency run` above, and run this command again";

pub struct Steps<'a> {
    pub section: &'a EnvoySection,
    pub files: &'a Files,
    pub deployed: &'a Deployed,
    pub is_offline: bool,
}

impl Steps<'_> {
    /// The steps for an output with which `run` won't start.
    pub fn lines_without_run(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(self.share_token());
        lines.push(MEND_FIRST.to_owned());
        lines.extend(self.by_hand());
        lines
    }

    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();

        lines.extend(self.describe_state());
        lines.extend(self.share_token());

        // Before the first `run`, the user may have run `protect` several times.
        if self.deployed.protected_envoy().is_none() {
            lines.push(self.start_run());
        }
        if self.may_be_running() {
            lines.push(self.restart_run());
        }

        lines.extend(self.by_hand());
        lines
    }

    fn by_hand(&self) -> Vec<String> {
        let mut lines = vec!["or, if you start Envoy yourself:".to_owned()];
        // Payments get 503 while the store service restarts, so Envoy stops first.
        let by_hand = [
            self.drain(),
            self.start_store_service(),
            Some(self.start_envoy()),
        ];
        lines.extend(by_hand.iter().flatten().map(|step| format!("  {step}")));
        lines
    }

    fn describe_state(&self) -> Option<String> {
        let Some(envoy) = self.deployed.outdated_envoy() else {
            let why = if self.is_offline {
                "you passed --offline"
            } else {
                "no `idempotency run` answers for this folder"
            };
            return self
                .may_be_running()
                .then(|| format!("nothing was reloaded, because {why}"));
        };
        let address = &envoy.address;

        Some(if envoy.has_filter() {
            format!(
                "the Envoy at {address} doesn't have this configuration yet, and no `idempotency run` answers for this folder"
            )
        } else {
            format!(
                "the Envoy at {address} runs without the filter, so a retry runs again. In a container, remove any \
                 `command` that starts Envoy with your own file"
            )
        })
    }

    fn may_be_running(&self) -> bool {
        self.files.last.is_some() || self.deployed.protected_envoy().is_some()
    }

    fn last_store(&self) -> Option<&StoreSettings> {
        self.files.last.as_ref()?.store()
    }

    pub fn share_token(&self) -> Option<String> {
        let had_token = self.last_store().is_some_and(StoreSettings::needs_token);

        let store = &self.section.store;

        (store.needs_token() && store.token_file.is_none() && !had_token).then(|| {
            format!("next: give the store service and Envoy the same secret in {SERVICE_TOKEN}")
        })
    }

    fn start_run(&self) -> String {
        let section = self.section;
        let mut command = "next: idempotency run".to_owned();

        if self.files.settings != Path::new(config_file::NAME) {
            let settings = self.files.settings.to_string_lossy();
            let settings = shlex::try_quote(&settings).unwrap_or_default();
            command = format!("{command} --config {settings}");
        }

        let starts_service =
            section.store.service.is_some() && section.seen_by_envoy.address.is_none();
        let is_redis = matches!(section.store.store(&section.folder), Ok(Store::Redis(_)));
        if starts_service && is_redis {
            command.push_str(" --min-replicas N, with the number of Redis's replicas");
        }
        command
    }

    fn restart_run(&self) -> String {
        let lead = if self.deployed.protected_envoy().is_some() {
            "next: restart `idempotency run`"
        } else {
            "if that runs already, restart it"
        };

        format!("{lead}, for one Envoy after the other\n{HOW_TO_RESTART}")
    }

    fn drain(&self) -> Option<String> {
        if !self.may_be_running() {
            return None;
        }

        let running = self.deployed.envoy();
        let admin_url = running
            .map(|envoy| &envoy.address)
            .or(self.deployed.admin_url.as_ref());
        Some(match admin_url {
            Some(url) if self.deployed.is_envoy_absent => {
                format!(
                    "no Envoy answers at {url}. If one runs elsewhere, drain it before you stop it"
                )
            }
            Some(url) => {
                let url = shlex::try_quote(url).unwrap_or_default();
                format!("idempotency drain {url} --stop")
            }
            None => "drain it at its admin interface, and stop it".to_owned(),
        })
    }

    fn start_store_service(&self) -> Option<String> {
        let store = &self.section.store;
        let last_store = self.last_store();
        let serves_other_store = self.deployed.serves_other_store();
        if store.service.is_none() || (last_store == Some(store) && !serves_other_store) {
            return None;
        }

        let was_served =
            serves_other_store || last_store.is_some_and(|store| store.service.is_some());
        let verb = if was_served { "restart " } else { "" };
        Some(format!("{verb}idempotency serve-store"))
    }

    fn start_envoy(&self) -> String {
        let section = self.section;
        let output = shlex::try_quote(&section.output).unwrap_or_default();
        let place = if section.folder == Path::new("") {
            String::new()
        } else {
            format!("in {}: ", section.folder.display())
        };

        let token = section.store.token_file.as_ref().map(|file| {
            let file = shlex::try_quote(file).unwrap_or_default();
            format!("{SERVICE_TOKEN}=$(cat {file}) ")
        });
        let token = token.unwrap_or_default();

        format!("{place}{token}envoy -c {output} --disable-hot-restart --drain-strategy immediate")
    }
}
