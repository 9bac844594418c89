//! What `protect` prints: the differences and the warnings on standard error, and what it has
//! written on standard output.

use idempotency_add_filter::Diagnostic;
use idempotency_protect::accepted;
use idempotency_protect::commands::Inputs;
use idempotency_protect::commands::protect::Protection;
use idempotency_protect::own::reported;
use idempotency_protect::running::Reload;
use idempotency_protect::store::capacity;
use serde_json::{Map, Value, json};

use super::steps::Steps;
use crate::exit::{Exit, Failure};
use crate::insertion::{print_changes, print_warnings};
use crate::output::Output;
use crate::verdict::VerdictReport;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const NO_LIMIT: &str = "the store has no size limit, so one caller can fill its disk. To prevent that, add \
    `store_limit: 10GiB`, with a size that fits your disk, to the section `envoy`. With --rate, `init` would have \
    written that line";

pub struct Report<'a> {
    pub inputs: &'a Inputs<'a>,
    pub protection: &'a Protection<'a>,
    /// Why `run` won't start with the output. An Envoy that the user starts can still serve it.
    pub refusal_of_run: Option<String>,
    pub has_all_changes: bool,
    pub is_offline: bool,
}

impl Report<'_> {
    pub fn print(&self, output: &Output) -> Exit {
        if let Some(gaps) = self.protection.deployed.describe_gaps(&self.inputs.files) {
            output.print_error(&format!("note: {gaps}"));
        }

        let reloaded = self
            .protection
            .reload
            .as_ref()
            .map(Reload::describe)
            .transpose();
        let reloaded = reloaded.map_err(Failure::from);
        if output.json {
            output.print_json(&self.to_json(reloaded.as_ref().err()));
            let exit = self.verdict().conclude(output);
            return reloaded.map_or_else(|failure| failure.exit, |_| exit);
        }

        self.print_changes(output);
        print_warnings(&self.warnings(), &self.inputs.files.bootstrap.name, output);
        let exit = self.verdict().conclude(output);
        match reloaded {
            Err(failure) => return output.report_failure(&failure),
            Ok(reloaded) if exit == Exit::Ok => output.print(&self.summary(reloaded)),
            Ok(_) => {}
        }
        exit
    }

    fn verdict(&self) -> VerdictReport<'_> {
        VerdictReport {
            verdict: &self.protection.verdict,
            notes: &self.protection.notes,
            settings: Some(&self.inputs.settings.file.name),
        }
    }

    fn to_json(&self, reload_failure: Option<&Failure>) -> Value {
        let (rate, _) =
            capacity::estimate(&self.inputs.completed.config, self.protection.probe.server);
        let mut report = Map::new();
        let mut add = |name: &str, value: Value| report.insert(name.to_owned(), value);

        add("first_run", json!(self.inputs.files.last.is_none()));
        add("changes", json!(self.protection.next.differences));
        add("warnings", json!(self.warnings()));
        add(
            "reload",
            json!(self.protection.reload.as_ref().map(Reload::name)),
        );
        add(
            "reload_reason",
            json!(self.protection.reload.as_ref().and_then(Reload::reason)),
        );
        if self.protection.verdict.is_refused() {
            add("error", json!(self.verdict().not_written()));
        } else if let Some(failure) = reload_failure {
            add("error", json!(failure.message));
        } else {
            add("output", json!(self.inputs.files.output.to_string_lossy()));
            add("module", json!(self.inputs.files.module.to_string_lossy()));
            add("new_module", json!(self.inputs.files.is_module_new));
            add("sustained_keys_per_second", json!(rate));
        }

        self.verdict().add_to(&mut report);
        Value::Object(report)
    }

    fn print_changes(&self, output: &Output) {
        let all = &self.protection.next.differences;
        let shown = match &self.inputs.files.last {
            Some(last) if !self.has_all_changes => reported::new_changes(all, &last.file),
            Some(_) | None => all.iter().collect(),
        };

        print_changes(&shown, &self.inputs.files.bootstrap.name, output);
        if shown.len() < all.len() {
            output.print_error(&format!(
                "note: differences from {} that an earlier run reported are not shown again ({} in all). To see them, \
                 pass --all-changes",
                self.inputs.files.bootstrap.name,
                all.len() - shown.len()
            ));
        }
    }

    /// Those of the file come last, with the most harmful one at the end.
    fn warnings(&self) -> Vec<Diagnostic> {
        let mut warnings = Vec::from_iter(
            self.protection
                .probe
                .warnings
                .iter()
                .cloned()
                .map(Diagnostic::general),
        );
        warnings.extend(
            self.protection
                .store_findings
                .iter()
                .map(|finding| Diagnostic {
                    code: Some(finding.code),
                    ..Diagnostic::general(finding.describe())
                }),
        );

        let server = self.protection.probe.server;
        let mut messages = Vec::from_iter(
            self.protection
                .probe
                .size_warning(&self.inputs.completed.config),
        );
        if let Some(last) = &self.inputs.files.last {
            messages.extend(capacity::lower_rate_warning(
                &last.settings.config,
                &self.inputs.completed.config,
                server,
            ));
        }

        if self.replaces_module() && self.inputs.section.store.service.is_some() {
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

        warnings.extend(messages.into_iter().map(Diagnostic::general));
        warnings.extend_from_slice(&self.protection.next.warnings);

        // A refused finding is printed as an error.
        for code in accepted::codes(self.protection.verdict.refusals()) {
            warnings.retain(|warning| warning.code != Some(code));
        }
        warnings
    }

    /// A missing module counts too, since the one that Envoy runs may be of any version.
    fn replaces_module(&self) -> bool {
        let is_written = !self.protection.verdict.is_refused()
            && !self
                .protection
                .reload
                .as_ref()
                .is_some_and(Reload::is_rejected);

        self.inputs.files.is_module_new && self.inputs.files.last.is_some() && is_written
    }

    fn summary(&self, reloaded: Option<String>) -> String {
        let files = &self.inputs.files;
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
        let (_, capacity) =
            capacity::estimate(&self.inputs.completed.config, self.protection.probe.server);
        let has_active_rule = self.inputs.completed.config.active_rules().next().is_some();
        lines.extend(capacity.or(has_active_rule.then(|| NO_LIMIT.to_owned())));

        let steps = Steps {
            section: self.inputs.section,
            files,
            deployed: &self.protection.deployed,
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
