//! What `protect` prints: the differences and the warnings on standard error, and what it has
//! written on standard output.

use idempotency::config::Config;
use idempotency_add_filter::{Diagnostic, Inserted};
use idempotency_check::Finding;
use idempotency_settings::EnvoySection;
use serde_json::{Map, Value, json};

use super::deployed::Deployed;
use super::probe::Probe;
use super::reload::Reload;
use super::steps::Steps;
use crate::capacity;
use crate::exit::{Exit, Failure};
use crate::generated::comparison::Comparison;
use crate::generated::insertion::{print_changes, print_warnings};
use crate::output::Output;
use crate::protection::files::Files;
use crate::protection::reported;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const NO_LIMIT: &str = "the store has no size limit, so one caller can fill its disk. To prevent that, add \
    `store_limit: 10GiB`, with a size that fits your disk, to the section `envoy`. With --rate, `init` would have \
    written that line";

pub struct Report<'a> {
    pub section: &'a EnvoySection,
    pub config: &'a Config,
    pub files: &'a Files,
    pub inserted: &'a Inserted,
    pub deployed: &'a Deployed,
    pub comparison: &'a Comparison,
    pub probe: &'a Probe<'a>,
    /// Those that the user has not accepted.
    pub store_findings: &'a [Finding],
    /// Why `run` won't start with the output. An Envoy that the user starts can still serve it.
    pub refusal_of_run: Option<String>,
    /// `None` if no `run` was asked, or none has answered.
    pub reload: Option<&'a Reload>,
    pub has_all_changes: bool,
    pub is_offline: bool,
}

impl Report<'_> {
    pub fn print(&self, output: &Output) -> Exit {
        if let Some(gaps) = self.deployed.describe_gaps(self.files) {
            output.print_error(&format!("note: {gaps}"));
        }

        let reloaded = self.reload.map(Reload::describe).transpose();
        if output.json {
            output.print_json(&self.to_json(reloaded.as_ref().err()));
            let exit = self.comparison.conclude(output);
            return reloaded.map_or_else(|failure| failure.exit, |_| exit);
        }

        self.print_changes(output);
        print_warnings(&self.warnings(), &self.files.bootstrap.name, output);
        let exit = self.comparison.conclude(output);
        match reloaded {
            Err(failure) => return output.report_failure(&failure),
            Ok(reloaded) if exit == Exit::Ok => output.print(&self.summary(reloaded)),
            Ok(_) => {}
        }
        exit
    }

    fn to_json(&self, reload_failure: Option<&Failure>) -> Value {
        let (rate, _) = capacity::estimate(self.config, self.probe.server);
        let mut report = Map::new();
        let mut add = |name: &str, value: Value| report.insert(name.to_owned(), value);

        add("first_run", json!(self.files.last.is_none()));
        add("changes", json!(self.inserted.changes));
        add("warnings", json!(self.warnings()));
        add("reload", json!(self.reload.map(Reload::name)));
        add("reload_reason", json!(self.reload.and_then(Reload::reason)));
        if self.comparison.has_error() {
            add("error", json!(self.comparison.not_written()));
        } else if let Some(failure) = reload_failure {
            add("error", json!(failure.message));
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

        print_changes(&shown, &self.files.bootstrap.name, output);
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
        messages.extend(self.store_findings.iter().map(Finding::describe));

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
                 if you start the store service yourself, upgrade and restart every `serve-store` before you restart Envoy"
            ));
        }

        messages.extend(self.refusal_of_run.iter().map(|why| {
            format!(
                "`idempotency run` won't start with this output, so don't restart it yet. {why}"
            )
        }));

        let general = messages.into_iter().map(|message| Diagnostic {
            line: None,
            message,
        });
        let mut warnings: Vec<_> = general.chain(self.inserted.warnings.clone()).collect();

        // A refused finding is printed as an error.
        for code in self.comparison.error_codes() {
            warnings.retain(|warning| !warning.message.contains(&format!("[{code}]")));
        }
        warnings
    }

    /// A missing module counts too, since the one that Envoy runs may be of any version.
    fn replaces_module(&self) -> bool {
        let is_written =
            !self.comparison.has_error() && !self.reload.is_some_and(Reload::is_rejected);

        self.files.is_module_new && self.files.last.is_some() && is_written
    }

    fn summary(&self, reloaded: Option<String>) -> String {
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

        let steps = Steps {
            section: self.section,
            files,
            deployed: self.deployed,
            is_offline: self.is_offline,
        };
        match reloaded {
            _ if self.refusal_of_run.is_some() => lines.extend(steps.lines_without_run()),
            Some(reloaded) => lines.extend(steps.share_token().into_iter().chain([reloaded])),
            None => lines.extend(steps.lines()),
        }
        lines.join("\n") + "\n"
    }
}
