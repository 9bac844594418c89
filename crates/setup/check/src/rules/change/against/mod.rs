//! `validate --against`: pairs the filters with those that they replace, and reports what the
//! change does to retries.

mod chain_moves;
pub mod xds_files;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;

use envoy_model::envoy::{ConnectionManager, FilterPosition, HttpFilter};
use envoy_yaml::{Filter, Host, InputError, Lookup, Manifest, Set, Span};
use idempotency::config::Config;

use self::chain_moves::ChainPlace;
use super::listener::chains::Chains;
use super::{Change, ChangeKind, Deployment, Version, listener, route_choices};
use crate::codes::Code;
use crate::report::{Finding, Report, Severity};
use crate::rules::change;
use crate::run_store::{RunStoreChange, RunStores};

/// A filter in the old files or in the new ones.
struct Instance<'a> {
    file: &'a str,
    /// The index of its group, which is the files that are checked together and share a report.
    group: usize,
    manifest: &'a Manifest,
    filter: &'a Filter,
    /// `None` if the configuration is invalid.
    config: Option<Config>,
    /// `None` unless the files show its listener.
    chain: Option<ChainPlace<'a>>,
}

/// The indexes of an old filter and of the new one that replaces it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    old: usize,
    new: usize,
}

/// Reads the files of `--against`, if there are any.
pub fn read(
    old: &[PathBuf],
    new: &[PathBuf],
    separately: bool,
    lookup: Lookup,
) -> Result<Option<Set>, InputError> {
    let has_stdin = |paths: &[PathBuf]| paths.iter().any(|path| path.as_os_str() == "-");
    if has_stdin(old) && has_stdin(new) {
        let message = "standard input can be the new files or those of --against, not both";
        return Err(InputError(message.to_owned()));
    }
    if old.is_empty() {
        return Ok(None);
    }

    let set = Set::read(old, separately, lookup)?;
    if let Some((_, cause)) = set.unreadable.first() {
        return Err(InputError(cause.clone()));
    }

    Ok(Some(set))
}

/// Pairs the old filters with the new ones, and reports the changes in each pair and each filter
/// without a partner. `reports` has one report for each group of `new`.
pub fn check(new: &Set, old: &Set, run_stores: &RunStores, reports: &mut [Report]) {
    let old = instances(old);
    let mut removed = report_removals(new, &old, reports);
    let new = instances(new);
    let pairs = pair_filters(&old, &new);

    for pair in &pairs {
        if let Some(old) = old.get(pair.old)
            && let Some(new) = new.get(pair.new)
            && let Some(report) = reports.get_mut(new.group)
        {
            let files = (old.file.to_owned(), new.file.to_owned());
            let run_store = run_stores.get(&files).copied();
            report_changes(old, new, run_store, report);
        }
    }

    let moves = chain_moves::report(&old, &new, &pairs, reports);
    removed.extend(moves.iter().map(|moved| moved.old));

    warn_of_unpaired_new(&old, &new, &(&pairs | &moves), reports);
    if let Some(report) = reports.first_mut() {
        warn_of_unpaired_old(&old, &pairs, &removed, report);
    }
}

/// Reports each old filter whose connection manager is in the new files without a filter, and
/// returns their indexes. A pair can hide that, since its filters may be in different listeners.
fn report_removals(new: &Set, old: &[Instance<'_>], reports: &mut [Report]) -> BTreeSet<usize> {
    let mut unprotected = BTreeMap::new();
    let mut protected = BTreeSet::new();
    for (index, group) in new.groups.iter().enumerate() {
        for (manager, may_have_filter) in managers(&group.manifest) {
            if may_have_filter {
                protected.insert(manager.id());
            } else {
                unprotected.insert(manager.id(), (index, &group.manifest, manager));
            }
        }
    }
    unprotected.retain(|id, _| !protected.contains(id));

    let mut removed = BTreeSet::new();
    for (index, instance) in old.iter().enumerate() {
        if let Some(position) = instance.position()
            && let Some(&(group, manifest, manager)) = unprotected.get(&position.manager.id())
            && let Some(report) = reports.get_mut(group)
        {
            listener::report_removal(position, manifest, manager, report);
            removed.insert(index);
        }
    }
    removed
}

/// The connection managers of listeners, each with whether it has or discovers a filter.
fn managers(manifest: &Manifest) -> impl Iterator<Item = (ConnectionManager<'_>, bool)> {
    let with_filter: BTreeSet<usize> = manifest
        .filters
        .iter()
        .filter_map(|filter| Some(filter.chain?.0))
        .collect();

    let managers = ConnectionManager::all(manifest).enumerate();
    managers.filter_map(move |(index, manager)| {
        manager.listener()?;

        let filters = manager.http_filters();
        let discovers = filters.into_iter().any(HttpFilter::is_discovered);
        Some((manager, discovers || with_filter.contains(&index)))
    })
}

/// Warns of each new filter that replaces no old one, in the report of its group.
fn warn_of_unpaired_new(
    old: &[Instance<'_>],
    new: &[Instance<'_>],
    pairs: &BTreeSet<Pair>,
    reports: &mut [Report],
) {
    let replacing = sources(new, pairs.iter().map(|pair| pair.new));
    for instance in new {
        if replacing.contains(&instance.source()) || is_harmless_copy(instance, old) {
            continue;
        }
        let Some(report) = reports.get_mut(instance.group) else {
            continue;
        };

        report.warn(
            Code::NotCompared,
            (&instance.filter.path, instance.filter.plugin.span_at("")),
            format!(
                "{} has no counterpart in the old files, so it is not checked for unsafe changes",
                instance.title()
            ),
            "if this filter replaces an old filter, give it the old filter's name, or compare only \
             those two with `validate --against`",
        );
    }
}

/// Whether a filter in a further listener or chain finds the records of the first old one with its
/// name, so that clients can move there.
fn is_harmless_copy(instance: &Instance<'_>, old: &[Instance<'_>]) -> bool {
    let Some(original) = old.iter().find(|old| old.name() == instance.name()) else {
        return false;
    };
    if original.position().is_none() || instance.position().is_none() {
        return false;
    }

    let mut trial = Report::default();
    report_changes(original, instance, None, &mut trial);
    trial.findings.is_empty()
}

/// Warns of each old filter that no new one replaces, unless it is known to be `removed`.
fn warn_of_unpaired_old(
    old: &[Instance<'_>],
    pairs: &BTreeSet<Pair>,
    removed: &BTreeSet<usize>,
    report: &mut Report,
) {
    let replaced = sources(old, pairs.iter().map(|pair| pair.old));
    for (index, instance) in old.iter().enumerate() {
        if replaced.contains(&instance.source()) || removed.contains(&index) {
            continue;
        }

        report.warn(
            Code::NotCompared,
            ("", Span::NONE),
            format!(
                "{} has no counterpart in the new files. If you have removed that filter, retries \
                 of its requests run again",
                instance.title()
            ),
            "if the filter has moved to another file, check that file too. If another filter \
             replaces it, compare only those two with `validate --against`",
        );
    }
}

fn sources<'a>(
    instances: &[Instance<'a>],
    indexes: impl Iterator<Item = usize>,
) -> BTreeSet<(usize, &'a str)> {
    indexes
        .filter_map(|index| Some(instances.get(index)?.source()))
        .collect()
}

fn instances(set: &Set) -> Vec<Instance<'_>> {
    let mut listeners: BTreeMap<(usize, &str), Rc<Chains>> = BTreeMap::new();

    set.filters()
        .map(|found| Instance {
            file: found.file,
            group: found.group,
            manifest: found.manifest,
            filter: found.filter,
            config: envoy_yaml::load_deployed(&found.filter.plugin.json),
            chain: ChainPlace::new(found.group, found.manifest, found.filter, &mut listeners),
        })
        .collect()
}

impl<'a> Instance<'a> {
    /// Its group and its path. The chains that load one filter by ECDS have the same.
    fn source(&self) -> (usize, &'a str) {
        (self.group, &self.filter.path)
    }

    fn title(&self) -> String {
        match self.filter.name.as_str() {
            "" => format!("the configuration in {}", self.file),
            name => format!("the filter {name} in {}", self.file),
        }
    }

    /// `None` if the configuration is invalid, or the files don't show the filter's chain.
    fn position(&self) -> Option<FilterPosition<'_>> {
        FilterPosition::for_filter(self.manifest, self.filter, self.config.as_ref()?)
    }

    /// Where the filter runs: its listener, or the namespace of its resource.
    fn location(&self) -> &str {
        let chain = self
            .filter
            .chain
            .and_then(|(chain, _)| self.manifest.chains.get(chain));
        if let Some(listener) = chain.and_then(|chain| chain.listener.as_ref()) {
            return listener.name();
        }

        let resource = self
            .manifest
            .resources
            .iter()
            .rfind(|resource| self.filter.path.starts_with(&resource.path));
        resource.map_or("", |resource| resource.identity().1)
    }

    /// The filter's name, or the file's name for a bare plugin configuration.
    fn name(&self) -> &str {
        match self.filter.name.as_str() {
            "" => self.file.rsplit('/').next().unwrap_or_default(),
            name => name,
        }
    }

    /// Its name, its listener and the condition of its filter chain.
    fn chain_key(&self) -> Option<String> {
        let condition = self.chain.as_ref()?.condition()?;
        Some(format!("{} {} {condition}", self.name(), self.location()))
    }

    /// The sorted names of the rules, as one string. `None` if the configuration is invalid.
    fn rule_names(&self) -> Option<String> {
        let rules = &self.config.as_ref()?.rules;
        let names: BTreeSet<&str> = rules.iter().map(|rule| &*rule.name).collect();
        Some(Vec::from_iter(names).join(" "))
    }
}

/// What an old and a new filter may have in common, from the closest match to the loosest.
const PAIRING_KEYS: [fn(&Instance<'_>) -> Option<String>; 8] = [
    |instance| {
        Some(format!(
            "{} {}",
            instance.chain_key()?,
            instance.rule_names()?
        ))
    },
    |instance| instance.chain_key(),
    |instance| {
        Some(format!(
            "{} {} {}",
            instance.name(),
            instance.location(),
            instance.rule_names()?
        ))
    },
    |instance| Some(format!("{} {}", instance.name(), instance.location())),
    |instance| Some(format!("{} {}", instance.name(), instance.rule_names()?)),
    |instance| change::plugin_name(instance.manifest, instance.filter),
    |instance| Some(instance.name().to_owned()),
    |instance| instance.rule_names(),
];

/// Pairs old and new filters by the closest match in name, location and rules. If exactly one of
/// each is left over, those two are a pair as well.
fn pair_filters(old: &[Instance<'_>], new: &[Instance<'_>]) -> BTreeSet<Pair> {
    let mut unpaired_old: BTreeMap<usize, _> = old.iter().enumerate().collect();
    let mut unpaired_new: BTreeMap<usize, _> = new.iter().enumerate().collect();
    let mut pairs = BTreeSet::new();

    for key_of in PAIRING_KEYS {
        for pair in pair_by_key(&unpaired_old, &unpaired_new, key_of) {
            unpaired_old.remove(&pair.old);
            unpaired_new.remove(&pair.new);
            pairs.insert(pair);
        }
    }

    if unpaired_old.len() == 1
        && unpaired_new.len() == 1
        && let Some(&old) = unpaired_old.keys().next()
        && let Some(&new) = unpaired_new.keys().next()
    {
        pairs.insert(Pair { old, new });
        return pairs;
    }

    // A mesh puts one resource into many chains, so a config dump has copies of a filter. Each copy
    // gets the partner of the paired filter with the same configuration.
    let partners_of_old: BTreeMap<_, _> = pairs
        .iter()
        .filter_map(|pair| Some((&old.get(pair.old)?.filter.plugin.json, pair.new)))
        .collect();
    let partners_of_new: BTreeMap<_, _> = pairs
        .iter()
        .filter_map(|pair| Some((&new.get(pair.new)?.filter.plugin.json, pair.old)))
        .collect();

    for (index, instance) in unpaired_old {
        if let Some(&partner) = partners_of_old.get(&instance.filter.plugin.json)
            && may_be_copy(instance, new.get(partner))
        {
            pairs.insert(Pair {
                old: index,
                new: partner,
            });
        }
    }
    for (index, instance) in unpaired_new {
        if let Some(&partner) = partners_of_new.get(&instance.filter.plugin.json)
            && may_be_copy(instance, old.get(partner))
        {
            pairs.insert(Pair {
                old: partner,
                new: index,
            });
        }
    }

    pairs
}

/// Gives each new filter the first old one that has the same key and no partner yet.
fn pair_by_key(
    old: &BTreeMap<usize, &Instance<'_>>,
    new: &BTreeMap<usize, &Instance<'_>>,
    key_of: fn(&Instance<'_>) -> Option<String>,
) -> Vec<Pair> {
    let mut waiting: BTreeMap<String, VecDeque<usize>> = BTreeMap::new();
    for (&index, instance) in old {
        if let Some(key) = key_of(instance) {
            waiting.entry(key).or_default().push_back(index);
        }
    }

    let mut pairs = Vec::new();
    for (&index, instance) in new {
        if let Some(key) = key_of(instance)
            && let Some(partner) = waiting.get_mut(&key).and_then(VecDeque::pop_front)
        {
            pairs.push(Pair {
                old: partner,
                new: index,
            });
        }
    }

    pairs
}

/// Whether a filter may be one of the copies that a mesh makes of a resource: it is in Envoy's own
/// configuration, and its partner is not.
fn may_be_copy(instance: &Instance<'_>, partner: Option<&Instance<'_>>) -> bool {
    instance.filter.host == Host::Envoy
        && partner.is_some_and(|partner| partner.filter.host != Host::Envoy)
}

/// Reports each change from `old` to `new` that harms retries.
fn report_changes(
    old: &Instance<'_>,
    new: &Instance<'_>,
    run_store: Option<RunStoreChange>,
    report: &mut Report,
) {
    let Filter { path, plugin, .. } = new.filter;

    // The errors of the new configuration are findings already.
    let Some(after) = &new.config else { return };
    let Some(before) = &old.config else {
        report.warn(
            Code::NotCompared,
            (path, plugin.span_at("")),
            format!("{} is invalid, so nothing is compared with it", old.title()),
            "pass the configuration that is running now to --against",
        );
        return;
    };

    let old_deployment = Deployment::new(old.manifest, old.filter, before);
    let new_deployment = Deployment::new(new.manifest, new.filter, after).with_run_store(run_store);
    let changes = change::compare(
        Version {
            config: before,
            deployment: &old_deployment,
        },
        Version {
            config: after,
            deployment: &new_deployment,
        },
    );

    let mut findings: Vec<Finding> = changes
        .into_iter()
        .map(|change| to_finding(change, new.filter, after))
        .collect();

    if let (Some(old), Some(new)) = (old.position(), new.position()) {
        let mut of_listener = Report::default();
        listener::compare(old, new, &mut of_listener);
        findings.extend(of_listener.findings);

        // An error takes the place of the warnings with its code.
        let route_findings = route_choices::compare(old, new);
        if route_findings
            .iter()
            .any(|finding| finding.severity == Severity::Error)
        {
            findings.retain(|finding| finding.code != Code::ChangedRoute);
        }
        findings.extend(route_findings);
    }

    for finding in findings {
        report.push(finding);
    }
}

/// Turns a change into a finding that points at the setting in the new filter's configuration.
fn to_finding(change: Change, filter: &Filter, config: &Config) -> Finding {
    let Change {
        kind,
        is_certain,
        rule,
        setting,
        message,
        advice,
        example,
        ..
    } = change;
    let Filter { path, plugin, .. } = filter;

    // Some changes of the store, such as another `vm_id`, are outside the plugin configuration.
    // Their findings point at `store`.
    let is_in_config = setting.starts_with("store") || setting.starts_with("run.");
    let setting = if kind == ChangeKind::Store && !is_in_config {
        "store"
    } else {
        setting
    };

    let (location, span) = match rule {
        Some(rule) => (
            format!("rules[{rule}].{setting}"),
            plugin.setting_span(rule, setting),
        ),
        None => (setting.to_owned(), plugin.span_at(setting)),
    };
    let location = if path.is_empty() {
        location
    } else {
        format!("{path}: {location}")
    };

    let message = match example {
        Some(example) => format!("{message} (such as {example})"),
        None => message,
    };

    let severity = if is_certain {
        Severity::Error
    } else {
        Severity::Warning
    };

    let at = (location.as_str(), span);
    let mut finding = Finding::new(severity, kind.code(), at, message, advice);
    finding.change = Some(kind);
    finding.rule = rule
        .and_then(|index| config.rules.get(index))
        .map(|rule| rule.name.clone());
    finding
}
