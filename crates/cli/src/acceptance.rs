//! Keeps `init` and `protect` from writing until the user has accepted each finding that needs it.
//!
//! The linter and the checks of the store mark those findings. Each error gives its safe remedy,
//! and the last line gives the comments that accept the findings for good.

use std::time::Duration;

use envoy_yaml::File;
use idempotency_check::{Code, Finding, accepting_comment, allowed_by_comments, is_allowed};
use idempotency_records::session::Session;
use idempotency_run::{RedisPrimaries, store_findings};
use idempotency_settings::Store;

/// The store need not exist yet, so nobody waits long for it.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the user has accepted, in the form of `--allow`.
pub struct Acceptance(Vec<String>);

impl Acceptance {
    /// Takes the arguments of `--allow`, and the comments of these files.
    pub fn new(allow: &[String], files: &[&File]) -> Self {
        let mut allowed = allow.to_vec();
        for file in files {
            allowed.extend(allowed_by_comments(&file.bytes));
        }
        Self(allowed)
    }

    pub fn covers(&self, finding: &Finding) -> bool {
        is_allowed(finding, "", &self.0)
    }

    /// Keeps the findings that need an acceptance, and have none.
    pub fn missing_for(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        findings.retain(|finding| finding.needs_acceptance && !self.covers(finding));
        findings
    }
}

/// Each code of these findings once.
pub fn codes<'f>(findings: impl IntoIterator<Item = &'f Finding>) -> Vec<Code> {
    let mut codes: Vec<Code> = findings.into_iter().map(|finding| finding.code).collect();
    codes.sort_by_key(|code| code.name());
    codes.dedup();
    codes
}

/// The last error of a refusal. `step` says how the comments that follow it get into a file.
pub fn not_written(codes: &[Code], step: &str) -> String {
    let mut message = format!(
        "nothing was written. Follow the advice of each error above. If you are sure that a finding does no harm in \
         your case, you can accept it for good. To do so, {step}:"
    );

    for code in codes {
        message += &format!("\n  {}", accepting_comment(code.name()));
    }
    message
}

/// The ways in which a store can lose records, or `None` if it can't be asked.
pub fn ask_store(store: &Store, is_behind_service: bool) -> Option<Vec<Finding>> {
    match store {
        Store::Unnamed => None,
        Store::Redis(redis) => {
            let session = Session::open(redis.session(STORE_TIMEOUT).ok()?).ok()?;
            let primaries = RedisPrimaries::inspect(session).ok()?;
            Some(primaries.all_findings(is_behind_service))
        }
        Store::Database(database) => {
            store_findings::of_database(&database.location, STORE_TIMEOUT).ok()
        }
    }
}
