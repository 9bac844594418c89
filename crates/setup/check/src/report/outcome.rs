//! Sorts the findings of a set by the files in which they must be fixed.
//!
//! A finding is listed under the file in which its line is written, its origin. If that is an xDS
//! file, the comments that can allow the finding include those of the file that refers to it, its
//! holder. A file in several groups is counted only for the first, its home.

use std::collections::{BTreeSet, HashMap, HashSet};

use envoy_yaml::{File, Group, NodeAtPath, Set, Span, namespace};

use super::allow::{Allowance, Comments};
use super::{FilterSummary, Finding, Report, Resource, Severity};
use crate::codes::Code;

#[derive(Debug, Default)]
pub struct Outcome {
    /// In the order of the set's files.
    pub files: Vec<FileOutcome>,
    pub unchecked: BTreeSet<String>,
    /// What is wrong with the arguments of `--allow`.
    pub allow_errors: Vec<String>,
}

#[derive(Debug, Default)]
pub struct FileOutcome {
    pub name: String,
    /// Errors, warnings and notes, in this order.
    pub findings: Vec<Finding>,
    pub filters: Vec<FilterSummary>,
    pub body_readers: usize,
    /// Whether a file in one of this file's groups leaves the protection uncertain.
    pub is_group_uncertain: bool,
}

impl FileOutcome {
    pub fn count(&self, severity: Severity) -> usize {
        self.findings
            .iter()
            .filter(|finding| finding.severity == severity)
            .count()
    }

    /// Whether the file has an error or a warning. Warnings of the filter's loader don't count:
    /// they describe a choice of the user, and leave no doubt about the protection.
    pub fn is_uncertain(&self) -> bool {
        self.findings.iter().any(|finding| match finding.severity {
            Severity::Error => true,
            Severity::Warning => finding.code != Code::Config,
            Severity::Note => false,
        })
    }
}

impl Outcome {
    /// Distributes the findings of all groups to their files, and applies the `--allow` arguments
    /// in `allowed`. `reports` has one report for each group of the set.
    pub fn new(set: &Set, reports: Vec<Report>, allowed: &[String], comments: Comments) -> Self {
        let mut outcome = Self::default();
        for file in &set.files {
            outcome.files.push(FileOutcome {
                name: file.name.clone(),
                ..FileOutcome::default()
            });
        }

        for (index, (group, report)) in set.groups.iter().zip(reports).enumerate() {
            outcome.record_instances(set, index, group, report.filters);
            outcome.record_findings(set, group, report.findings, comments);
            outcome.unchecked.extend(report.unchecked);
        }
        outcome.warn_of_unreadable_files(set);

        outcome.suppress_and_merge(allowed);
        for group in &set.groups {
            outcome.spread_uncertainty(group);
        }

        outcome
    }

    /// Adds what another outcome of the same set has.
    pub fn add(&mut self, set: &Set, findings: Vec<Finding>, allow_errors: &[String]) {
        for finding in findings {
            let file = finding.span.file.unwrap_or_default();
            self.update_file(file, |file| file.findings.push(finding));
        }
        for file in &mut self.files {
            file.findings.sort_by_key(|finding| finding.severity);
        }
        for group in &set.groups {
            self.spread_uncertainty(group);
        }

        // An `--allow` that matches a finding of either is no mistake.
        self.allow_errors
            .retain(|error| allow_errors.contains(error));
    }

    pub fn into_findings(self) -> Vec<Finding> {
        let files = self.files.into_iter();
        files.flat_map(|file| file.findings).collect()
    }

    pub fn count(&self, severity: Severity) -> usize {
        self.files.iter().map(|file| file.count(severity)).sum()
    }

    fn update_file(&mut self, file: usize, change: impl FnOnce(&mut FileOutcome)) {
        if let Some(file) = self.files.get_mut(file) {
            change(file);
        }
    }

    /// Records the group's filters, link filters and body readers under their files. One in an xDS
    /// file counts for the file that refers to it, and a filter also for its own. A file that is in
    /// several groups is counted only for the first.
    fn record_instances(
        &mut self,
        set: &Set,
        group_index: usize,
        group: &Group,
        filters: Vec<FilterSummary>,
    ) {
        let home_file = |path: &str| {
            let file = group.holder(path, Span::NONE);
            set.is_home(group_index, file).then_some(file)
        };

        for filter in filters {
            if let Some(file) = home_file(&filter.path) {
                self.record_filter(group, file, filter);
            }
        }

        let readers = group.manifest.readers.iter();
        for reader in readers.filter(|reader| !reader.is_copy) {
            if let Some(file) = home_file(&reader.path) {
                self.update_file(file, |file| file.body_readers += 1);
            }
        }
    }

    /// Lists a filter under the file in which it is written, and under `holder` if that only refers
    /// to it.
    fn record_filter(&mut self, group: &Group, holder: usize, filter: FilterSummary) {
        let origin = group.file_location(&filter.path, Span::NONE);
        let Some(origin_file) = self.files.get_mut(origin.file) else {
            return;
        };

        let is_referred = origin.file != holder;
        let is_listed = origin_file
            .filters
            .iter()
            .any(|listed| listed.path == origin.path);
        if !is_referred || !is_listed {
            origin_file.filters.push(FilterSummary {
                path: origin.path.to_owned(),
                ..filter.clone()
            });
        }

        if is_referred {
            self.update_file(holder, |file| file.filters.push(filter));
        }
    }

    /// Moves each finding to the file and line where it is written, unless a comment allows it.
    fn record_findings(
        &mut self,
        set: &Set,
        group: &Group,
        findings: Vec<Finding>,
        comments: Comments,
    ) {
        let mut resources: Vec<&NodeAtPath> = group.manifest.resources.iter().collect();
        resources.sort_by_key(|resource| resource.node.span());
        let mut allowances_by_holder = HashMap::new();

        for mut finding in findings {
            let holder = group.holder(&finding.path, finding.span);
            let origin = group.file_location(&finding.path, finding.span);
            let Some(file) = self.files.get_mut(origin.file) else {
                continue;
            };

            finding.resource = resource_at(&resources, finding.span);
            finding.span = Span {
                file: Some(origin.file),
                line: origin.line,
            };
            finding.path = origin.path.to_owned();

            let allowances = allowances_by_holder
                .entry(holder)
                .or_insert_with(|| allowances_in_comments(set.files.get(holder), group, comments));
            // A file can't hide its own errors.
            let is_allowed = finding.severity != Severity::Error
                && allowances
                    .iter_mut()
                    .any(|allowance| allowance.try_suppress(&file.name, &finding));
            if !is_allowed {
                file.findings.push(finding);
            }
        }
    }

    fn warn_of_unreadable_files(&mut self, set: &Set) {
        for (file, cause) in &set.unreadable {
            let message = format!("it can't be read, so it is not checked: {cause}");
            let finding = Finding::new(
                Severity::Warning,
                Code::UnreadFile,
                ("", Span::NONE),
                message,
                String::new(),
            );

            self.update_file(*file, |file| file.findings.push(finding));
            self.unchecked.insert("files that can't be read".to_owned());
        }
    }

    /// Marks all files of the group if one of them leaves the protection uncertain.
    fn spread_uncertainty(&mut self, group: &Group) {
        let mut files = group.files.clone();
        files.extend(group.referred.iter().filter_map(|referred| referred.file));

        let is_uncertain = files
            .iter()
            .filter_map(|file| self.files.get(*file))
            .any(FileOutcome::is_uncertain);
        if is_uncertain {
            for file in files {
                self.update_file(file, |file| file.is_group_uncertain = true);
            }
        }
    }

    /// Drops the findings that `--allow` covers, and sorts and merges the rest.
    fn suppress_and_merge(&mut self, allowed: &[String]) {
        let mut allowances: Vec<Allowance> =
            allowed.iter().map(|text| Allowance::new(text)).collect();

        for FileOutcome { name, findings, .. } in &mut self.files {
            // A file can be in several groups.
            let mut seen = HashSet::new();
            findings.retain(|finding| {
                // Every allowance is asked, so that each one that fits counts as used.
                let mut is_allowed = false;
                for allowance in &mut allowances {
                    is_allowed |= allowance.try_suppress(name, finding);
                }

                !is_allowed && seen.insert(finding.as_printed())
            });

            findings.sort_by_key(|finding| finding.severity);
            *findings = merge_by_line(std::mem::take(findings));
        }

        self.allow_errors = allowances.iter().filter_map(Allowance::error).collect();
    }
}

/// Merges the findings that report the same problem at the same line, and notes their number in the
/// first. Many routes can share one setting, from their virtual host or by a YAML alias. This must
/// run after `--allow`, whose places may name single routes.
fn merge_by_line(findings: Vec<Finding>) -> Vec<Finding> {
    let mut kept: Vec<(Finding, usize)> = Vec::new();
    let mut first_positions = HashMap::new();

    for finding in findings {
        let key = (
            finding.code,
            finding.span.line,
            finding.problem().to_owned(),
            finding.advice.clone(),
        );
        let first_position = *first_positions.entry(key).or_insert(kept.len());

        let can_merge = finding.span.known_line().is_some() && finding.code != Code::Config;
        match kept.get_mut(first_position) {
            Some((_, repeats)) if can_merge => *repeats += 1,
            _ => kept.push((finding, 0)),
        }
    }

    for (finding, repeats) in &mut kept {
        if *repeats > 0 {
            finding.message = format!("{} (and {repeats} more with this line)", finding.message);
        }
    }

    kept.into_iter().map(|(finding, _)| finding).collect()
}

/// The last resource that begins at or before `span`. `resources` is sorted by span.
fn resource_at(resources: &[&NodeAtPath], span: Span) -> Option<Resource> {
    let begun = resources.partition_point(|resource| resource.node.span() <= span);
    let resource = resources.get(begun.checked_sub(1)?)?;

    Some(Resource {
        kind: resource.kind().to_owned(),
        namespace: namespace(resource).to_owned(),
        name: resource.identity().0.to_owned(),
    })
}

/// Collects the `# validate --allow` comments of a file and of the files that its group refers to.
fn allowances_in_comments(
    holder: Option<&File>,
    group: &Group,
    comments: Comments,
) -> Vec<Allowance> {
    let mut allowances = match holder {
        Some(file) => Allowance::in_comments(&file.bytes),
        None => Vec::new(),
    };

    match comments {
        Comments::All => {
            let referred = group.referred.iter();
            allowances.extend(referred.flat_map(|xds| Allowance::in_comments(&xds.bytes)));
        }
        Comments::OfFile => {}
        Comments::OfFileButForChanges => allowances.retain(|allowance| !allowance.accepts_change()),
    }
    allowances
}
