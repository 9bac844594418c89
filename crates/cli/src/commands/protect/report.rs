//! What `protect` prints: the differences and the warnings on standard error, and what it has written
//! on standard output.

use std::path::Path;

use idempotency::config::Config;
use idempotency_insert::{Diagnostic, Inserted};
use idempotency_options::{EnvoySection, SERVICE_TOKEN, StoreSettings};
use serde_json::{Map, Value, json};

use super::deployed::Deployed;
use super::files::Files;
use super::probe::Probe;
use super::reported;
use crate::capacity;
use crate::exit::Exit;
use crate::generated::comparison::{Comparison, NOT_WRITTEN};
use crate::generated::insertion::{print_change, print_warnings};
use crate::output::Output;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const NO_LIMIT: &str = "the store has no size limit, so one caller can fill its disk. To prevent that, set \
    envoy.store_limit";

pub struct Report<'a> {
    pub section: &'a EnvoySection,
    pub config: &'a Config,
    pub files: &'a Files,
    pub inserted: &'a Inserted,
    pub deployed: &'a Deployed,
    pub comparison: &'a Comparison,
    pub probe: &'a Probe<'a>,
    pub has_all_changes: bool,
}

impl Report<'_> {
    pub fn print(&self, output: &Output) -> Exit {
        if let Some(gaps) = self.deployed.describe_gaps(self.files) {
            output.print_error(&format!("note: {gaps}"));
        }

        if output.json {
            output.print_json(&self.to_json());
            return self.comparison.conclude(output);
        }

        self.print_changes(output);
        print_warnings(&self.warnings(), &self.files.bootstrap.name, output);
        let exit = self.comparison.conclude(output);
        if exit == Exit::Ok {
            output.print(&self.summary());
        }
        exit
    }

    fn to_json(&self) -> Value {
        let (rate, _) = capacity::estimate(self.config, self.probe.server);
        let mut report = Map::new();
        let mut add = |name: &str, value: Value| report.insert(name.to_owned(), value);

        add("first_run", json!(self.files.last.is_none()));
        add("changes", json!(self.inserted.changes));
        add("warnings", json!(self.warnings()));
        if self.comparison.has_error() {
            add("error", json!(NOT_WRITTEN));
        } else {
            add("output", json!(self.files.output.to_string_lossy()));
            add("module", json!(self.files.module.to_string_lossy()));
            add("new_module", json!(self.files.is_module_new));
            add("sustained_keys_per_second", json!(rate));
        }

        self.comparison.add_to(&mut report);
        Value::Object(report)
    }

    fn print_changes(&self, output: &Output) {
        let all = &self.inserted.changes;
        let shown = match &self.files.last {
            Some(last) if !self.has_all_changes => reported::new_changes(all, &last.file),
            Some(_) | None => all.iter().collect(),
        };

        for change in &shown {
            print_change(change, &self.files.bootstrap.name, output);
        }
        if shown.len() < all.len() {
            output.print_error(&format!(
                "note: differences from {} that an earlier run reported are not shown again ({} in all). To see them, \
                 pass --all-changes",
                self.files.bootstrap.name,
                all.len() - shown.len()
            ));
        }
    }

    /// Those of the file come last, with the most harmful one at the end.
    fn warnings(&self) -> Vec<Diagnostic> {
        let mut messages = self.probe.warnings.clone();

        let server = self.probe.server;
        messages.extend(self.probe.size_warning(self.config));
        if let Some(last) = &self.files.last {
            messages.extend(capacity::lower_rate_warning(
                &last.config,
                self.config,
                server,
            ));
        }

        if self.replaces_module() && self.section.store.service.is_some() {
            messages.push(format!(
                "the Wasm module is now version {VERSION}, and an older store service may refuse its requests\n  -> \
                 upgrade and restart every `serve-store` before you restart Envoy"
            ));
        }

        let general = messages.into_iter().map(|message| Diagnostic {
            line: None,
            message,
        });
        general.chain(self.inserted.warnings.clone()).collect()
    }

    /// A missing module counts too, since the one that Envoy runs may be of any version.
    fn replaces_module(&self) -> bool {
        self.files.is_module_new && self.files.last.is_some() && !self.comparison.has_error()
    }

    fn summary(&self) -> String {
        let files = self.files;
        let mut lines = Vec::new();

        if files.is_module_new {
            let what = if self.replaces_module() {
                "a new module, of version"
            } else {
                "version"
            };
            lines.push(format!(
                "wrote {}: {what} {VERSION}",
                files.module.display()
            ));
        }
        lines.push(format!("wrote {}", files.output.display()));
        let (_, capacity) = capacity::estimate(self.config, self.probe.server);
        let has_active_rule = self.config.active_rules().next().is_some();
        lines.extend(capacity.or(has_active_rule.then(|| NO_LIMIT.to_owned())));

        // Payments get 503 while the store service restarts, so Envoy stops first.
        lines.extend(self.step_to_drain());
        lines.extend(self.steps_for_store_service());
        lines.push(self.step_to_start());
        lines.join("\n") + "\n"
    }

    fn steps_for_store_service(&self) -> Vec<String> {
        let store = &self.section.store;
        let last = self.files.last.as_ref();
        let last_store = last.and_then(|last| last.store.as_ref());
        let serves_other_store = self.deployed.serves_other_store();
        if store.service.is_none() || (last_store == Some(store) && !serves_other_store) {
            return Vec::new();
        }

        let mut steps = Vec::new();
        if store.needs_token() && !last_store.is_some_and(StoreSettings::needs_token) {
            steps.push(format!(
                "next: give `serve-store` and Envoy the same secret in {SERVICE_TOKEN}"
            ));
        }

        let was_served =
            serves_other_store || last_store.is_some_and(|store| store.service.is_some());
        let verb = if was_served { "restart " } else { "" };
        steps.push(format!("next: {verb}idempotency serve-store"));
        steps
    }

    fn step_to_start(&self) -> String {
        let section = self.section;
        let output = shlex::try_quote(&section.output).unwrap_or_default();
        let place = if section.folder == Path::new("") {
            String::new()
        } else {
            format!(", in {}", section.folder.display())
        };

        format!("next{place}: envoy -c {output} --disable-hot-restart --drain-strategy immediate")
    }

    fn step_to_drain(&self) -> Option<String> {
        if self.files.last.is_none() && self.deployed.protected_envoy().is_none() {
            return None;
        }

        let running = self.deployed.envoy.as_ref().ok();
        let admin_url = running
            .map(|envoy| &envoy.address)
            .or(self.deployed.admin_url.as_ref());
        let drain = match admin_url {
            Some(url) => {
                let url = shlex::try_quote(url).unwrap_or_default();
                format!("idempotency drain {url} --stop")
            }
            None => "drain it at its admin interface, and stop it".to_owned(),
        };
        Some(format!(
            "next, for one running Envoy after the other: {drain}"
        ))
    }
}
