//! Warns where the old and the new xDS files may not be those that Envoy reads before and after the
//! change. A change in them would then look like none.

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;

use envoy_yaml::{Group, Lookup, Referred, Set, Span};

use crate::codes::Code;
use crate::report::Report;

const GIVE_OLD_FILES: &str = "pass to --against the bootstrap in a copy of Envoy's whole old working \
    directory, or a /config_dump from before the change";

/// The canonical paths of the xDS files that a set has read.
pub fn paths(set: &Set) -> HashSet<PathBuf> {
    let referred = set.groups.iter().flat_map(|group| &group.referred);
    referred
        .filter_map(|xds| xds.path.canonicalize().ok())
        .collect()
}

/// `old_paths` are the [`paths`] of `old`. `reports` has one report for each group of `new`.
pub fn check(new: &Set, old: &Set, old_paths: &HashSet<PathBuf>, reports: &mut [Report]) {
    for (group, report) in new.groups.iter().zip(&mut *reports) {
        for xds in group
            .referred
            .iter()
            .filter(|xds| group.shapes_requests(xds))
        {
            check_file(new, group, xds, old_paths, report);
        }
    }

    if let Some(report) = reports.first_mut() {
        // `unread-file` already names those that the new files lack too.
        let advice =
            format!("run this command in a folder above both configurations, or {GIVE_OLD_FILES}");
        warn_of_unread("old", old, new, &advice, report);
    }
}

/// For a generated file, whose comparison has no `unread-file`. Its xDS files may lie only beside the
/// file that it was generated from.
pub fn check_unread_new(new: &Set, old: &Set, report: &mut Report) {
    let advice = "run this command in the new configuration's own folder, or write the result \
        there with --output";
    warn_of_unread("new", new, old, advice, report);
}

/// Warns of each xDS file that only the `set` of this `version` can't read.
fn warn_of_unread(version: &str, set: &Set, other: &Set, advice: &str, report: &mut Report) {
    for name in &unread_names(set) - &unread_names(other) {
        let message = format!(
            "the {version} configuration's {name} can't be read, so it is not checked for unsafe changes"
        );
        report.warn(Code::NotCompared, ("", Span::NONE), message, advice);
    }
}

fn check_file(
    new: &Set,
    group: &Group,
    xds: &Referred,
    old_paths: &HashSet<PathBuf>,
    report: &mut Report,
) {
    let Ok(path) = xds.path.canonicalize() else {
        return;
    };
    let name = &xds.name;

    if old_paths.contains(&path) {
        let message = format!(
            "the old and the new configuration read the same file {name}, so an edit of it is not \
             checked for unsafe changes"
        );
        report.warn(Code::NotCompared, ("", Span::NONE), message, GIVE_OLD_FILES);
    } else if let Some(file) = group.files.first().and_then(|file| new.files.get(*file))
        && let Some(nearest) = file.find(name, Lookup::OwnFoldersFirst)
        && let Ok(other) = nearest.canonicalize()
        && other != path
        && !old_paths.contains(&other)
    {
        let message = format!(
            "{name} was read from the current folder, so {} is not checked for unsafe changes",
            nearest.display()
        );
        let advice = "if that file is the new version, run this command in the new configuration's \
            own folder. If it is a leftover, remove it";
        report.warn(Code::NotCompared, ("", Span::NONE), message, advice);
    }
}

fn unread_names(set: &Set) -> BTreeSet<&str> {
    let unread = set.groups.iter().flat_map(|group| &group.manifest.unread);
    unread.map(|file| file.path.as_str()).collect()
}
