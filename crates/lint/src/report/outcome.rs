//! Sorts the findings of a set by the files in which they must be mended.

use std::collections::{BTreeSet, HashMap, HashSet};

use idempotency_manifest::{File, Group, Placed, Set, Span, namespace};

use super::allow::Allowance;
use super::{FilterSummary, Finding, Report, Resource, Severity};
use crate::codes::Code;

#[derive(Debug, Default)]
pub struct Outcome {
    /// In the order of the set's files.
    pub files: Vec<FileOutcome>,
    pub unchecked: BTreeSet<String>,
    /// What is wrong with the arguments of `--allow`.
    pub allow_mistakes: Vec<String>,
}

#[derive(Debug, Default)]
pub struct FileOutcome {
    pub name: String,
    /// Errors, warnings and notes, in this order.
    pub findings: Vec<Finding>,
    pub filters: Vec<FilterSummary>,
    pub link_filters: usize,
    pub body_readers: usize,
    /// A file that it is checked with leaves a doubt about the protection.
    pub is_in_doubt: bool,
}

impl FileOutcome {
    pub fn count(&self, severity: Severity) -> usize {
        self.findings
            .iter()
            .filter(|finding| finding.severity == severity)
            .count()
    }

    /// A warning of the filter's loader describes a choice, and no gap in what is known.
    pub fn has_doubt(&self) -> bool {
        self.findings.iter().any(|finding| match finding.severity {
            Severity::Error => true,
            Severity::Warning => finding.code != Code::Config,
            Severity::Note => false,
        })
    }
}

impl Outcome {
    /// `reports` has one report for each group of the set.
    pub fn new(set: &Set, reports: Vec<Report>, allowed: &[String]) -> Self {
        let named = |file: &File| FileOutcome {
            name: file.name.clone(),
            ..FileOutcome::default()
        };
        let mut outcome = Self {
            files: set.files.iter().map(named).collect(),
            ..Self::default()
        };
        for (index, (group, report)) in set.groups.iter().zip(reports).enumerate() {
            outcome.take_instances(set, index, group, report.filters);
            outcome.take_findings(set, group, report.findings);
            outcome.unchecked.extend(report.unchecked);
        }
        for (file, cause) in &set.unreadable {
            let message = format!("it can't be read, so it is not checked: {cause}");
            let finding = Finding::new(
                Severity::Warning,
                Code::UnreadFile,
                ("", Span::NONE),
                message,
                String::new(),
            );
            outcome.edit(*file, |file| file.findings.push(finding));
            outcome
                .unchecked
                .insert("files that can't be read".to_owned());
        }
        outcome.allow(allowed);
        for group in &set.groups {
            let files = || {
                group
                    .files
                    .iter()
                    .copied()
                    .chain(group.referred.iter().filter_map(|it| it.file))
            };
            if files().any(|file| outcome.files.get(file).is_some_and(FileOutcome::has_doubt)) {
                files().for_each(|file| outcome.edit(file, |file| file.is_in_doubt = true));
            }
        }
        outcome
    }

    pub fn count(&self, severity: Severity) -> usize {
        self.files.iter().map(|file| file.count(severity)).sum()
    }

    fn edit(&mut self, file: usize, change: impl FnOnce(&mut FileOutcome)) {
        if let Some(file) = self.files.get_mut(file) {
            change(file);
        }
    }

    /// An instance in an xDS file counts for the file that refers to it, and a filter also for its own.
    fn take_instances(
        &mut self,
        set: &Set,
        index: usize,
        group: &Group,
        filters: Vec<FilterSummary>,
    ) {
        let home = |path: &str| {
            Some(group.holder(path, Span::NONE)).filter(|file| set.is_home(index, *file))
        };
        for found in filters {
            let Some(file) = home(&found.path) else {
                continue;
            };
            let origin = group.origin(&found.path, Span::NONE);
            let Some(FileOutcome { filters: own, .. }) = self.files.get_mut(origin.file) else {
                continue;
            };
            if origin.file == file || own.iter().all(|known| known.path != origin.path) {
                own.push(FilterSummary {
                    path: origin.path.to_owned(),
                    ..found.clone()
                });
            }
            if origin.file != file {
                self.edit(file, |file| file.filters.push(found));
            }
        }
        for file in group
            .manifest
            .link_filters
            .iter()
            .filter_map(|filter| home(&filter.path))
        {
            self.edit(file, |file| file.link_filters += 1);
        }
        for file in group
            .manifest
            .readers
            .iter()
            .filter_map(|reader| home(&reader.path))
        {
            self.edit(file, |file| file.body_readers += 1);
        }
    }

    fn take_findings(&mut self, set: &Set, group: &Group, findings: Vec<Finding>) {
        let mut resources: Vec<&Placed> = group.manifest.resources.iter().collect();
        resources.sort_by_key(|resource| resource.node.span());
        let referred = group
            .referred
            .iter()
            .filter_map(|referred| File::read(&referred.path).ok());
        let referred_text: Vec<u8> = referred
            .flat_map(|file| [file.bytes, vec![b'\n']].concat())
            .collect();
        let mut comments = HashMap::new();
        for mut finding in findings {
            let span = finding.span;
            let holder = group.holder(&finding.path, span);
            let before = resources.partition_point(|resource| resource.node.span() <= span);
            finding.resource =
                before
                    .checked_sub(1)
                    .and_then(|it| resources.get(it))
                    .map(|resource| Resource {
                        kind: resource.kind().to_owned(),
                        namespace: namespace(resource).to_owned(),
                        name: resource.identity().0.to_owned(),
                    });
            let origin = group.origin(&finding.path, span);
            let Some(file) = self.files.get_mut(origin.file) else {
                continue;
            };
            finding.span = Span {
                file: Some(origin.file),
                line: origin.line,
            };
            finding.path = origin.path.to_owned();
            let comments = comments.entry(holder).or_insert_with(|| {
                let texts = set
                    .files
                    .get(holder)
                    .map(|file| &file.bytes)
                    .into_iter()
                    .chain([&referred_text]);
                texts
                    .flat_map(|text| Allowance::in_comments(text))
                    .collect::<Vec<_>>()
            });
            // A file can't hide its own errors.
            if finding.severity == Severity::Error
                || !comments
                    .iter_mut()
                    .any(|it| it.covers(&file.name, &finding))
            {
                file.findings.push(finding);
            }
        }
    }

    fn allow(&mut self, allowed: &[String]) {
        let mut allowances: Vec<Allowance> =
            allowed.iter().map(|text| Allowance::new(text)).collect();
        for FileOutcome { name, findings, .. } in &mut self.files {
            // A file can be in several groups.
            let mut known = HashSet::new();
            findings.retain(|finding| {
                let covering = allowances
                    .iter_mut()
                    .map(|allowance| allowance.covers(name, finding));
                covering.filter(|covers| *covers).count() == 0 && known.insert(finding.identity())
            });
            findings.sort_by_key(|finding| finding.severity);
            *findings = one_for_each_line(std::mem::take(findings));
        }
        self.allow_mistakes = allowances.iter().filter_map(Allowance::mistake).collect();
    }
}

/// Many routes can take one setting, from their virtual host or by a YAML alias. The first of their findings stands for all.
/// This comes after `--allow`, whose places may name single routes.
fn one_for_each_line(findings: Vec<Finding>) -> Vec<Finding> {
    let (mut kept, mut places) = (Vec::<(Finding, usize)>::new(), HashMap::new());
    for finding in findings {
        // A doubt about the route follows the semicolon.
        let fault = finding
            .message
            .split("; ")
            .next()
            .unwrap_or_default()
            .to_owned();
        let place = *places
            .entry((
                finding.code,
                finding.span.line,
                fault,
                finding.advice.clone(),
            ))
            .or_insert(kept.len());
        match kept
            .get_mut(place)
            .filter(|_| finding.span.known_line().is_some() && finding.code != Code::Config)
        {
            Some((_, others)) => *others += 1,
            None => kept.push((finding, 0)),
        }
    }
    let counted = |(finding, others): (Finding, usize)| match others {
        0 => finding,
        _ => Finding {
            message: format!("{} (and {others} more with this line)", finding.message),
            ..finding
        },
    };
    kept.into_iter().map(counted).collect()
}
