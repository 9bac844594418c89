//! Compares two versions of a configuration, each as a set of files.

use std::path::PathBuf;

use envoy_yaml::{File, InputError, Lookup, Set};

use crate::loader::{self, ConfigLoader};
use crate::report::allow::Comments;
use crate::report::outcome::Outcome;
use crate::report::{Finding, Report};
use crate::rules::change::against::{self, xds_files};
use crate::run_store::RunStores;

/// What new files do to the retries of earlier requests. A certain change is an error.
#[derive(Debug)]
pub struct Comparison {
    pub findings: Vec<Finding>,
    /// What is wrong with the arguments of `--allow`.
    pub allow_errors: Vec<String>,
}

/// Leaves out what `allow` or the `comments` of the new files accept.
pub fn compare(
    new: &Set,
    old: &Set,
    run_stores: &RunStores,
    allow: &[String],
    comments: Comments,
) -> Comparison {
    let mut reports: Vec<Report> = new.groups.iter().map(|_| Report::default()).collect();
    against::check(new, old, run_stores, &mut reports);

    let outcome = Outcome::new(new, reports, allow, comments);
    Comparison {
        allow_errors: outcome.allow_errors.clone(),
        findings: outcome.into_findings(),
    }
}

/// A generated file, and the files that it is to be compared with.
pub struct Generated {
    pub new: Set,
    pub old: Set,
    /// Where their xDS files may hide a change.
    pub doubts: Vec<Finding>,
}

impl Generated {
    /// Reads the files of `against`; `None` if there are none. `is_replaced` says that `file` takes
    /// their place, which changes none of their xDS files.
    pub fn read(
        file: File,
        against: &[PathBuf],
        is_replaced: bool,
        config_loader: &mut ConfigLoader<'_>,
    ) -> Result<Option<Self>, InputError> {
        let lookup = if is_replaced {
            Lookup::WorkingDirectoryFirst
        } else {
            Lookup::OwnFoldersFirst
        };
        let Some(mut old) = against::read(against, &[], false, lookup)? else {
            return Ok(None);
        };
        loader::complete_configs(&mut old, config_loader);

        if is_replaced {
            let new = Set::from_file(file, lookup)?;
            let doubts = Vec::new();
            return Ok(Some(Self { new, old, doubts }));
        }

        let old_xds_files = xds_files::paths(&old);
        let new = Set::from_file(file, Lookup::Avoiding(&old_xds_files))?;
        let mut reports = [Report::default()];
        xds_files::check(&new, &old, &old_xds_files, &mut reports);
        xds_files::check_unread_new(&new, &old, &mut reports[0]);

        let doubts = Outcome::new(&new, reports.into(), &[], Comments::All).into_findings();
        Ok(Some(Self { new, old, doubts }))
    }
}
