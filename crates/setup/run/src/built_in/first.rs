//! Chooses the configuration with which Envoy starts.
//!
//! A start must not take a working gateway down. So if `decide` refuses a change of the settings, the
//! start falls back to those that were enforced last.

use envoy_templates::run::Run;
use envoy_yaml::File;
use idempotency_check::Finding;
use idempotency_protect::built_in::{Options, Rules};
use idempotency_protect::journal::{Note, Service};
use idempotency_protect::{
    Accepted, Bootstrap, History, Next, Protected, Verdict, Way, decide, plan,
};

use super::files::Files;
use crate::Error;
use crate::refusal::{describe_fallback, end_start};

pub struct First<'a> {
    pub options: &'a Options,
    pub file: &'a File,
    pub files: &'a Files<'a>,
    pub service: &'a Service,
    pub accepted: &'a Accepted,
    /// Whether an earlier start has passed with this store, which may have no note of that.
    pub has_started: bool,
}

pub struct Start {
    pub protected: Protected,
    /// What it was planned from.
    pub envoy: Run,
    pub rules: Rules,
    /// Whether these are the settings that were enforced last, in place of those of this start.
    pub is_earlier: bool,
}

impl First<'_> {
    /// `note` is `None` if there is nothing to compare with.
    pub fn choose(&self, rules: Rules, note: Option<&Note>) -> Result<Start, Error> {
        let (start, verdict) = self.judge(Way::Start, rules, note)?;
        if !verdict.is_refused() {
            return Ok(start);
        }

        let earlier = note
            .filter(|_| {
                verdict
                    .refusals()
                    .iter()
                    .all(|refusal| refusal.code.is_change())
            })
            .and_then(|note| note.last_enforced(self.service, &start.protected.settings))
            .and_then(|earlier| start.rules.fall_back(earlier, self.file, self.options));
        let Some(earlier) = earlier else {
            return Err(self.refusal(verdict.refusals().iter()));
        };

        let (mut fallback, of_fallback) = self.judge(Way::Fallback, earlier, note)?;
        if of_fallback.is_refused() {
            // The store's risks come to light only here, and would stop the next start too.
            let risks = of_fallback
                .refusals()
                .iter()
                .filter(|refusal| !refusal.code.is_change());
            return Err(self.refusal(verdict.refusals().iter().chain(risks)));
        }
        fallback
            .rules
            .warnings
            .push(describe_fallback(verdict.refusals()));
        fallback.is_earlier = true;
        Ok(fallback)
    }

    fn judge(
        &self,
        way: Way,
        rules: Rules,
        note: Option<&Note>,
    ) -> Result<(Start, Verdict), Error> {
        let envoy = self.files.for_rules(&rules)?;
        let protected = plan(Bootstrap::BuiltIn {
            envoy: &envoy,
            rules: rules.clone(),
        })?;

        let noted = note.map(|note| note.noted(self.service, &protected.settings));
        let history = History {
            is_new_store: !self.has_started && noted.as_ref().is_some_and(Vec::is_empty),
            noted: noted.unwrap_or_default(),
            ..History::default()
        };
        let verdict = decide(
            way,
            None,
            Next::Planned(&protected),
            &history,
            self.accepted,
        );

        let start = Start {
            protected,
            envoy,
            rules,
            is_earlier: false,
        };
        Ok((start, verdict))
    }

    fn refusal<'f>(&self, findings: impl Iterator<Item = &'f Finding>) -> Error {
        end_start(
            findings,
            self.options.path.as_ref().map(|_| self.file.name.as_str()),
        )
    }
}
