//! `validate --against`: pairs the filters with those that they replace, and reports what the change does to retries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;

use idempotency::config::{self, Config};
use idempotency_manifest::{Filter, Host, InputError, Manifest, Set, Span};

use super::{Change, Kind, Surroundings, Version};
use crate::codes::Code;
use crate::report::{Finding, Report, Severity};
use crate::rules::change;
use crate::run_store::{CompareRunStores, RunFile, RunStoreChange};

/// A filter of either side.
struct Instance<'a> {
    file: &'a str,
    group: usize,
    manifest: &'a Manifest,
    filter: &'a Filter,
    /// `None` if it is invalid.
    config: Option<Config>,
}

/// Reads the files of `--against`, if there are any.
pub fn read(old: &[PathBuf], new: &[PathBuf], separately: bool) -> Result<Option<Set>, InputError> {
    if [old, new]
        .iter()
        .all(|paths| paths.iter().any(|path| path.as_os_str() == "-"))
    {
        let message = "standard input can be the new files or those of --against, not both";
        return Err(InputError(message.to_owned()));
    }
    let set = (!old.is_empty())
        .then(|| Set::read(old, separately))
        .transpose()?;
    match set.iter().flat_map(|set| &set.unreadable).next() {
        Some((_, cause)) => Err(InputError(cause.clone())),
        None => Ok(set),
    }
}

/// `reports` has one for each group of `new`.
pub fn check(
    new: &Set,
    old: &Set,
    compare_run_stores: Option<CompareRunStores>,
    reports: &mut [Report],
) {
    let (new, old) = (instances(new), instances(old));
    let pairs = pair(&old, &new);
    for (old, new) in pairs
        .iter()
        .filter_map(|(one, other)| old.get(*one).zip(new.get(*other)))
    {
        if let Some(report) = reports.get_mut(new.group) {
            let run_store =
                compare_run_stores.and_then(|compare| compare(run_file(old), run_file(new)));
            compare(old, new, run_store, report);
        }
    }
    let (replaced, replacing): (BTreeSet<usize>, BTreeSet<usize>) = pairs.into_iter().unzip();
    for (_, it) in new
        .iter()
        .enumerate()
        .filter(|(index, _)| !replacing.contains(index))
    {
        let Some(report) = reports.get_mut(it.group) else {
            continue;
        };
        report.warn(
            Code::NotCompared,
            (&it.filter.path, it.filter.plugin.span_at("")),
            format!("{} has no partner in the files of --against", it.title()),
            "if it replaces a filter, give it that filter's name, or compare the two alone",
        );
    }
    for (_, it) in old
        .iter()
        .enumerate()
        .filter(|(index, _)| !replaced.contains(index))
    {
        let Some(report) = reports.first_mut() else {
            continue;
        };
        report.warn(
            Code::NotCompared,
            ("", Span::NONE),
            format!(
                "{} has no partner: if it is removed, retries of its requests run again",
                it.title()
            ),
            "add the file that has it now, or compare it alone with the filter that replaces it",
        );
    }
}

fn instances(set: &Set) -> Vec<Instance<'_>> {
    let mut all: Vec<Instance<'_>> = Vec::new();
    for it in set.filters() {
        let config = config::load(&it.filter.plugin.json).ok();
        all.push(Instance {
            file: it.file,
            group: it.group,
            manifest: it.manifest,
            filter: it.filter,
            config,
        });
    }
    all
}

impl Instance<'_> {
    fn title(&self) -> String {
        match self.filter.name.as_str() {
            "" => format!("the configuration in {}", self.file),
            name => format!("the filter {name} in {}", self.file),
        }
    }

    /// Where it runs: its listener, or the namespace of its resource.
    fn place(&self) -> &str {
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
            .rfind(|it| self.filter.path.starts_with(&it.path));
        resource.map_or("", |resource| resource.identity().1)
    }

    /// A configuration alone has only the name of its file.
    fn name(&self) -> &str {
        match self.filter.name.as_str() {
            "" => self.file.rsplit('/').next().unwrap_or_default(),
            name => name,
        }
    }

    fn rule_names(&self) -> Option<String> {
        let names: BTreeSet<&str> = self
            .config
            .as_ref()?
            .rules
            .iter()
            .map(|rule| &*rule.name)
            .collect();
        Some(Vec::from_iter(names).join(" "))
    }
}

/// Pairs the indexes of old and new filters: by the closest likeness in name, place and rules, and the last two with each other.
fn pair(old: &[Instance<'_>], new: &[Instance<'_>]) -> BTreeSet<(usize, usize)> {
    let marks: [fn(&Instance<'_>) -> Option<String>; 6] = [
        |it| Some(format!("{} {} {}", it.name(), it.place(), it.rule_names()?)),
        |it| Some(format!("{} {}", it.name(), it.place())),
        |it| Some(format!("{} {}", it.name(), it.rule_names()?)),
        |it| change::plugin_name(it.manifest, it.filter),
        |it| Some(it.name().to_owned()),
        |it| it.rule_names(),
    ];
    let [mut old_left, mut new_left] =
        [old, new].map(|side| side.iter().enumerate().collect::<Vec<_>>());
    let mut pairs = BTreeSet::new();
    for mark in marks {
        let mut waiting: BTreeMap<String, VecDeque<usize>> = BTreeMap::new();
        for (index, mark) in old_left
            .iter()
            .filter_map(|(index, it)| Some((*index, mark(it)?)))
        {
            waiting.entry(mark).or_default().push_back(index);
        }
        let mut taken = BTreeSet::new();
        new_left.retain(|(index, it)| {
            let Some(partner) = mark(it).and_then(|mark| waiting.get_mut(&mark)?.pop_front())
            else {
                return true;
            };
            pairs.insert((partner, *index));
            taken.insert(partner);
            false
        });
        old_left.retain(|(index, _)| !taken.contains(index));
    }
    if let ([(one, _)], [(other, _)]) = (old_left.as_slice(), new_left.as_slice()) {
        pairs.insert((*one, *other));
        return pairs;
    }
    // A mesh puts one resource into many chains, so a dump has copies of it. They have the partner of their original.
    let json = |side: &[Instance<'_>], index: usize| {
        side.get(index).map(|it| it.filter.plugin.json.clone())
    };
    let of_old: BTreeMap<_, _> = pairs
        .iter()
        .map(|(one, other)| (json(old, *one), *other))
        .collect();
    let of_new: BTreeMap<_, _> = pairs
        .iter()
        .map(|(one, other)| (json(new, *other), *one))
        .collect();
    let is_copy = |it: &Instance<'_>, other: Option<&Instance<'_>>| {
        it.filter.host == Host::Envoy && other.is_some_and(|other| other.filter.host != Host::Envoy)
    };
    for (one, it) in old_left {
        pairs.extend(
            of_old
                .get(&json(old, one))
                .filter(|at| is_copy(it, new.get(**at)))
                .map(|other| (one, *other)),
        );
    }
    for (other, it) in new_left {
        pairs.extend(
            of_new
                .get(&json(new, other))
                .filter(|at| is_copy(it, old.get(**at)))
                .map(|one| (*one, other)),
        );
    }
    pairs
}

fn compare(
    old: &Instance<'_>,
    new: &Instance<'_>,
    run_store: Option<RunStoreChange>,
    report: &mut Report,
) {
    let Filter { path, plugin, .. } = new.filter;
    // The mistakes of the new one are findings already.
    let Some(after) = &new.config else { return };
    let Some(before) = &old.config else {
        report.warn(
            Code::NotCompared,
            (path, plugin.span_at("")),
            format!("{} is invalid, so nothing is compared with it", old.title()),
            "give --against the configuration that is running",
        );
        return;
    };
    let old_surroundings = Surroundings::new(old.manifest, old.filter, before);
    let new_surroundings =
        Surroundings::new(new.manifest, new.filter, after).with_run_store(run_store);
    let changes = change::compare(
        Version {
            config: before,
            surroundings: &old_surroundings,
        },
        Version {
            config: after,
            surroundings: &new_surroundings,
        },
    );
    for Change {
        kind,
        is_certain,
        rule,
        setting,
        message,
        advice,
        example,
    } in changes
    {
        // Some changes of the store are outside the configuration.
        let is_written = setting.starts_with("store") || setting.starts_with("run.");
        let setting = if kind == Kind::Store && !is_written {
            "store"
        } else {
            setting
        };
        let (place, span) = match rule {
            Some(rule) => (
                format!("rules[{rule}].{setting}"),
                plugin.setting_span(rule, setting),
            ),
            None => (setting.to_owned(), plugin.span_at(setting)),
        };
        let place = if path.is_empty() {
            place
        } else {
            format!("{path}: {place}")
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
        let rule = rule
            .and_then(|index| after.rules.get(index))
            .map(|rule| rule.name.clone());
        report.push(Finding {
            rule,
            ..Finding::new(severity, code(kind), (&place, span), message, advice)
        });
    }
}

fn run_file<'a>(instance: &Instance<'a>) -> RunFile<'a> {
    RunFile {
        name: instance.file,
        plugin: &instance.filter.plugin,
    }
}

const fn code(kind: Kind) -> Code {
    match kind {
        Kind::Store => Code::ChangedStore,
        Kind::Format => Code::ChangedFormat,
        Kind::Scope => Code::ChangedScope,
        Kind::Namespace => Code::ChangedNamespace,
        Kind::Key => Code::ChangedKey,
        Kind::Fingerprint => Code::ChangedFingerprint,
        Kind::HashKey | Kind::SealKey => Code::ChangedProtect,
        Kind::Coverage => Code::ChangedCoverage,
        Kind::Limit => Code::ChangedLimit,
        Kind::Policy => Code::ChangedPolicy,
        Kind::Route => Code::ChangedRoute,
        Kind::Unknown => Code::NotCompared,
    }
}
