//! Compares what a listener does to a request before the filter reads its caller, its key and its
//! fingerprint. The same retry can then look like another request.

use std::collections::BTreeMap;

use envoy_model::envoy::FilterPosition;
use envoy_templates::scope_parts;
use envoy_yaml::FileKind;
use idempotency::config::{Rule, ScopePart};

use super::dependencies::{CLAIMS, Dependencies, Dependency, Input};
use super::front::Front;
use super::step::Step;
use super::steps;
use super::{issuers, sources};
use crate::codes::Code;
use crate::report::{Finding, Report, Severity};
use crate::rules::change::{describe_life, downtime_advice, record_life};

const ALLOW_ONCE: &str = ". To accept this change, pass this finding's code to --allow once. \
    Don't accept it with a comment, because the comment would hide the next change too";

/// A switch of the connection manager that is known to rewrite some URLs.
struct Rewrite {
    setting: &'static str,
    /// The attributes of `request` that show the result.
    attributes: &'static [&'static str],
    /// What such a URL has.
    trigger: &'static str,
}

#[rustfmt::skip]
const REWRITES: [Rewrite; 5] = [
    Rewrite { setting: "strip_any_host_port", attributes: &["host"], trigger: "a port" },
    Rewrite { setting: "strip_matching_host_port", attributes: &["host"], trigger: "the listener's port" },
    Rewrite { setting: "strip_trailing_host_dot", attributes: &["host"], trigger: "a dot after the host" },
    Rewrite { setting: "merge_slashes", attributes: &["path", "url_path"], trigger: "// in the path" },
    Rewrite { setting: "normalize_path", attributes: &["path", "url_path"], trigger: "an unnormalized path" },
];

/// Reports as errors what the files show to change a scope or a key. Names each other changed step
/// once, under the most harmful input that may depend on it.
pub fn compare(old: FilterPosition<'_>, new: FilterPosition<'_>, report: &mut Report) {
    // A list of filters is only a part of a chain.
    if old.manager.is_bare_list() || new.manager.is_bare_list() {
        return;
    }

    // After a rollback, `changed-coverage` says what happens to retries.
    if new.config.enforced_rules().next().is_none() {
        return;
    }

    let mut old_tables = old.manager.possible_tables(old.manifest);
    let mut new_tables = new.manager.possible_tables(new.manifest);
    // Routes that only one side shows are no change.
    if old_tables.is_empty() || new_tables.is_empty() {
        old_tables.clear();
        new_tables.clear();
    }
    let old_front = Front::new(old, old.config, &old_tables);
    let new_front = Front::new(new, old.config, &new_tables);
    let mut changed_inputs = sources::compare(&old_front, &new_front, report);
    if let Some(finding) = issuers::compare(&old_front, &new_front) {
        report.push(finding);
        changed_inputs.insert(Input::Scope);
    }

    // `protect` asks `jwt_authn` for the claims only while a rule reads them.
    let mut dependencies = Dependencies::new(old.config);
    if Dependencies::new(new.config)
        .on_named_part(CLAIMS)
        .is_none()
    {
        dependencies.forget(|part| part == CLAIMS);
    }

    let mut before = steps::list(&old_front, dependencies.clone());
    let mut after = steps::list(&new_front, dependencies);
    if is_dump(old) != is_dump(new) {
        before
            .iter_mut()
            .chain(&mut after)
            .for_each(Step::spell_as_in_dump);
    }

    let mut worst_by_name: BTreeMap<&str, Option<Dependency>> = BTreeMap::new();
    let changed = changed_steps(&before, &after);
    for step in &changed {
        let worst = worst_by_name.entry(&step.name).or_default();
        *worst = step.dependency.max(*worst);
    }

    for rewrite in &REWRITES {
        if let Some(rule) = rewrite.harmed_rule(old, new) {
            worst_by_name.remove(rewrite.setting);
            rewrite.report(rule, new, report);
        }
    }

    let mut names_by_dependence: BTreeMap<Dependency, Vec<&str>> = BTreeMap::new();
    for (name, dependency) in worst_by_name {
        if let Some(dependency) = dependency {
            names_by_dependence
                .entry(dependency)
                .or_default()
                .push(name);
        }
    }

    for (dependency, names) in names_by_dependence.into_iter().rev() {
        if !changed_inputs.contains(&dependency.input) {
            report.push(warning(new, dependency, &names.join(", ")));
        }
    }
}

const fn is_dump(position: FilterPosition<'_>) -> bool {
    matches!(position.manifest.kind, FileKind::ConfigDump)
}

impl Rewrite {
    /// If the switch is flipped: of the rules whose scope it rewrites, the one whose records live
    /// longest.
    fn harmed_rule<'m>(
        &self,
        old: FilterPosition<'m>,
        new: FilterPosition<'_>,
    ) -> Option<&'m Rule> {
        if self.is_on(old)? == self.is_on(new)? {
            return None;
        }

        old.config
            .enforced_rules()
            .filter(|rule| self.changes_scope_of(rule))
            .max_by_key(|rule| record_life(rule).0)
    }

    /// `None` if the value is no boolean, such as a template's variable.
    fn is_on(&self, position: FilterPosition<'_>) -> Option<bool> {
        match position.manager.node().get(self.setting) {
            Some(value) => value.to_json().as_bool(),
            None => Some(false),
        }
    }

    fn changes_scope_of(&self, rule: &Rule) -> bool {
        for part in scope_parts(rule) {
            if let ScopePart::Property(path) = part
                && self
                    .attributes
                    .iter()
                    .any(|name| path[..] == ["request", *name])
            {
                return true;
            }
        }
        false
    }

    fn report(&self, rule: &Rule, position: FilterPosition<'_>, report: &mut Report) {
        let Self {
            setting, trigger, ..
        } = self;

        report.error(
            Code::ChangedScope,
            (
                position.manager.path(),
                position.manager.node().span_at(&[setting]),
            ),
            format!(
                "the change of {setting} gives another scope to requests of rule {} whose URL has \
                 {trigger}, so retries of earlier requests would run again",
                rule.name
            ),
            format!(
                "if no client uses such a URL, pass --allow changed-scope. Otherwise, {}",
                downtime_advice(&describe_life(rule))
            ),
        );
    }
}

/// The steps that only one side has, and those that matter and have changed their order.
fn changed_steps<'s>(before: &'s [Step], after: &'s [Step]) -> Vec<&'s Step> {
    let mut changed = Vec::new();
    let mut added: Vec<(usize, &Step)> = after.iter().enumerate().collect();
    // The furthest position in `after` of a step so far.
    let mut furthest: Option<(usize, &Step)> = None;

    for old in before {
        let found = added.iter().position(|(_, new)| new.is_like(old));
        let Some((position, new)) = found.map(|index| added.remove(index)) else {
            changed.push(old);
            continue;
        };
        if old.dependency.or(new.dependency).is_none() {
            continue;
        }

        match furthest {
            Some((later, passed)) if later > position => changed.extend([old, new, passed]),
            Some(_) | None => furthest = Some((position, new)),
        }
    }

    changed.extend(added.into_iter().map(|(_, step)| step));
    changed
}

fn warning(position: FilterPosition<'_>, dependency: Dependency, names: &str) -> Finding {
    let input = dependency.input.name();
    let result = match dependency.input {
        Input::Scope | Input::Key => "run again",
        Input::Rule => "may not find their record",
        Input::Fingerprint => "get 422",
    };

    let message = if dependency.is_shown {
        format!(
            "the change of {names} may give a request another {input}. If it does, retries of \
             earlier requests {result}"
        )
    } else {
        format!(
            "the files don't show whether a request keeps its {input} after the change of {names}, \
             so it is unknown whether retries of earlier requests still get their stored response"
        )
    };

    let advice = "make sure that your clients' requests get the same rule, scope, key and \
        fingerprint as before. Otherwise, take planned downtime \
        (docs/operate/upgrade.md#planned-downtime) for this change";

    // A step is named under one input only, so code that may change the rule may change the key too.
    let may_run_again = match dependency.input {
        Input::Scope | Input::Key => true,
        Input::Rule => !dependency.is_shown,
        Input::Fingerprint => false,
    };

    let mut finding = Finding::new(
        Severity::Warning,
        dependency.input.code(),
        (position.manager.path(), position.manager.span()),
        message,
        advice.to_owned(),
    );
    if may_run_again {
        finding.mark_as_uncertain();
    } else {
        finding.validate_advice = ALLOW_ONCE;
    }
    finding
}
