//! Compares the result with the last output and the running Envoy. Unlike `envoy-snippet`, it takes
//! each change of the store for an error: two addresses may lead to the same data, but only the
//! user knows, and a warning would show only once.

use envoy_yaml::Span;
use idempotency_check::{ChangeComments, Code, Finding, Severity, compare_with_dump};

use super::files::Files;
use super::hidden_values::with_hidden_values;
use crate::exit::Failure;
use crate::generated::comparison::{Baseline, Comparison};
use crate::running::envoy::RunningEnvoy;

pub fn compare(
    files: &Files,
    text: &str,
    envoy: Option<&RunningEnvoy>,
    allow: &[String],
) -> Result<Comparison, Failure> {
    let baseline = Baseline {
        replaced: Some(&files.output),
        against: match files.last {
            Some(_) => std::slice::from_ref(&files.output),
            None => &[],
        },
        allow,
        comments: ChangeComments::Ignore,
    };

    let mut comparison = Comparison::new(baseline, text, None)?;
    if let Some(envoy) = envoy {
        let dump = with_hidden_values(&envoy.dump, files.last.as_ref());
        let found = compare_with_dump(files.new_output(text), dump, allow)?;
        comparison.add_further(found, |finding| {
            name_envoy(finding, envoy);
            // A doubt that only this comparison has is one that the last output has too.
            finding.needs_acceptance &= files.last.is_none();
        });
    }
    comparison.treat_as_error(Code::ChangedStore);

    if let Some(finding) = output_under_another_name(files) {
        comparison.add_unless_allowed(finding, allow);
    }
    Ok(comparison)
}

/// Says that a finding is about the running Envoy, since the last output doesn't explain it.
fn name_envoy(finding: &mut Finding, envoy: &RunningEnvoy) {
    finding.message = format!(
        "compared with the Envoy that runs at {}: {}",
        envoy.address, finding.message
    );

    if finding.code == Code::ChangedStore {
        finding.message += ". If that is another environment's Envoy, pass --offline";
    }
}

/// Adds what takes the place of the comparison of stores if the last output doesn't name its store.
/// `was_served` is `None` if the new store has not been asked.
pub fn check_unnamed_store(
    comparison: &mut Comparison,
    last_output: &str,
    was_served: Option<bool>,
    allow: &[String],
) {
    let unnamed = format!("{last_output} doesn't say which store the store service uses");

    let (doubt, advice) = match was_served {
        Some(true) => {
            return comparison.note(format!(
                "{unnamed}, so make sure that envoy.store is that store. From now on, `protect` notices if the store \
                 changes"
            ));
        }
        Some(false) => (
            "envoy.store has no records",
            "set envoy.store to the URL that `serve-store` runs with",
        ),
        None => (
            "`protect` has not checked whether envoy.store has records",
            "run this once without --offline",
        ),
    };

    let message = format!(
        "{unnamed}, and {doubt}. If envoy.store is a different store, retries of earlier requests would run again"
    );
    comparison.add_unless_allowed(error(Code::ChangedStore, message, advice.to_owned()), allow);
}

/// Without this, a new name of the output would make any change pass for a first run.
fn output_under_another_name(files: &Files) -> Option<Finding> {
    let earlier = files.earlier_output.as_ref()?.display();
    let output = files.output.display();

    Some(error(
        Code::NotCompared,
        format!(
            "{output} is missing, but this is not a first run, because {earlier} was generated from the same settings"
        ),
        format!(
            "if {earlier} belongs to another environment, leave it alone, and pass --allow not-compared. Otherwise, rename \
             {earlier} to {output}, or set envoy.output to {earlier}, so that `protect` can check for unsafe changes"
        ),
    ))
}

pub fn error(code: Code, message: String, advice: String) -> Finding {
    Finding::new(Severity::Error, code, ("", Span::NONE), message, advice)
}
