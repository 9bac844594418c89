//! `idempotency protect`, for the user's own bootstrap.

use idempotency_check::{Code, Finding};

use super::inputs::Inputs;
use crate::decide::{Next, Verdict, Way, decide};
use crate::error::Error;
use crate::history::{Earlier, Origin};
use crate::journal::{self, Note, comparable};
use crate::lineage::Lineage;
use crate::noted::Noted;
use crate::protected::Protected;
use crate::running::{Deployed, Reload};
use crate::store::Probe;

/// What `protect` has found and done.
pub struct Protection<'a> {
    pub next: Protected,
    pub verdict: Verdict,
    pub deployed: Deployed,
    pub probe: Probe<'a>,
    /// The store's findings that the user has not accepted.
    pub store_findings: Vec<Finding>,
    /// What could not be compared.
    pub notes: Vec<String>,
    /// `None` if no `run` was asked, or none has answered.
    pub reload: Option<Reload>,
}

/// What the store says of earlier configurations.
#[derive(Default)]
struct Answers {
    noted: Vec<Noted>,
    was_served: Option<bool>,
    is_new_store: bool,
    notes: Vec<String>,
}

/// Plans the output. If it may go live, writes it, and has each `run` of the folder apply it.
pub fn protect<'a>(inputs: &mut Inputs<'a>, is_offline: bool) -> Result<Protection<'a>, Error> {
    let mut next = inputs.plan()?;
    let deployed = Deployed::find(inputs.section, &inputs.files, &next, is_offline);

    let mut probe = Probe::new(inputs.section, &inputs.settings.plugin)?;
    let asked = (!is_offline).then(|| ask_store(&mut probe, inputs, &next));
    let (answers, store_error) = match asked.transpose() {
        Ok(answers) => (answers.unwrap_or_default(), None),
        Err(error) => (Answers::default(), Some(error)),
    };
    next.findings.extend_from_slice(&probe.findings);

    let dump = deployed.dump(inputs.files.last.as_ref())?;
    // A store that fails has its own error.
    let mut history = inputs.history(
        &next,
        answers.was_served.or(store_error.as_ref().map(|_| true)),
    );
    history.is_new_store = answers.is_new_store;
    history.noted = answers.noted;
    history.doubts.extend(deployed.other_store(&next));
    history
        .files
        .extend(dump.iter().map(|(address, tree)| Earlier {
            tree,
            origin: Origin::Envoy(address),
        }));

    let planned = Next::Planned(&next);
    let verdict = decide(Way::Protect, None, planned, &history, &inputs.accepted);
    // An unsafe change matters more, and may be why the store fails.
    let is_unsafe = verdict
        .refusals()
        .iter()
        .any(|refusal| !refusal.needs_acceptance);
    if let Some(error) = store_error.filter(|_| !is_unsafe) {
        return Err(error);
    }

    let mut reload = None;
    if !verdict.is_refused() {
        let lineage = lineage_with_noted(&inputs.notes.lineage, &history.noted, &next);
        let codes = Some(probe.codes());
        if !is_offline && (codes != inputs.notes.store_findings || lineage != inputs.notes.lineage)
        {
            inputs.notes.store_findings = codes;
            inputs.notes.lineage = lineage;
            next = inputs.plan()?;
        }

        inputs.files.write(&next.file.bytes)?;
        if !is_offline {
            reload = Reload::apply(&inputs.files, &next.file.bytes, &inputs.accepted.flags);
        }
    }

    Ok(Protection {
        store_findings: inputs.accepted.missing_for(probe.findings.clone()),
        notes: answers.notes,
        next,
        verdict,
        deployed,
        probe,
        reload,
    })
}

/// Adds the `noted` settings whose changes a start would otherwise take for unaccepted.
fn lineage_with_noted(lineage: &Lineage, noted: &[Noted], next: &Protected) -> Lineage {
    let mut lineage = lineage.clone();

    if let Some(new) = comparable(&next.settings.json) {
        for earlier in noted {
            if !lineage.has(&earlier.digest) && !earlier.unaccepted_changes(&new, &[]).is_empty() {
                lineage.add(earlier.digest.clone());
            }
        }
    }
    lineage
}

fn ask_store(
    probe: &mut Probe<'_>,
    inputs: &Inputs<'_>,
    next: &Protected,
) -> Result<Answers, Error> {
    let config = &next.settings.config;
    let last = inputs.files.last.as_ref();
    let mut answers = Answers::default();
    probe.ask(config)?;

    // The note is all that is left to compare with if the last output is missing and no Envoy runs.
    let noted = read_note(inputs, next);
    let has_no_note = noted.as_ref().is_ok_and(Vec::is_empty);
    match noted {
        Ok(noted) => answers.noted = noted,
        Err(why) if last.is_none() => answers.notes.push(format!(
            "the settings that `run` may have noted in the store can't be read, so a change since then goes \
             unnoticed: {why}"
        )),
        Err(_) => {}
    }

    if probe
        .findings
        .iter()
        .any(|risk| risk.code == Code::StoreDurability)
    {
        let urls = &inputs.section.store.urls;
        let has_store =
            last.is_some_and(|last| last.store().is_none_or(|store| store.urls == *urls));
        // An Envoy that the user starts leaves records, but no note.
        answers.is_new_store = !has_store || (has_no_note && !probe.was_served(config)?);
    }

    if let Some(last) = last.filter(|last| last.hides_store()) {
        let was_served = *answers.was_served.insert(probe.was_served(config)?);
        answers.notes.extend(was_served.then(|| format!(
            "{} doesn't say which store the store service uses, so make sure that envoy.store is that store. From now \
             on, `protect` notices if the store changes",
            last.file.name
        )));
    }
    Ok(answers)
}

fn read_note(inputs: &Inputs<'_>, next: &Protected) -> Result<Vec<Noted>, Error> {
    let Inputs { section, files, .. } = inputs;
    let store = section.store.store(&section.folder)?;

    match store.records(journal::TIMEOUT)? {
        Some(store) => Note::of_own_envoy(&store, &files.settings, &next.settings),
        None => Ok(Vec::new()),
    }
}
