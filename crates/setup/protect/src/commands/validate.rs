//! `idempotency validate`.

use envoy_yaml::InputError;
use idempotency_check::{ConfigLoader, Options, Validation};

use super::run_store;
use crate::accepted::Accepted;
use crate::decide::{Next, Way, decide};
use crate::history::{Earlier, History, Origin};

/// Checks the files, and compares them with those of `--against`. `compares_stores` is `false` if a
/// flag replaces the store that the files name.
pub fn validate(
    options: &Options,
    config_loader: &mut ConfigLoader<'_>,
    compares_stores: bool,
) -> Result<Validation, InputError> {
    let check_mesh = idempotency_check_mesh::check;
    let mut validation = idempotency_check::validate(options, config_loader, check_mesh)?;
    let Some(tree) = &validation.old else {
        return Ok(validation);
    };

    let origin = Origin::Named;
    let mut history = History::default();
    history.files.push(Earlier { tree, origin });
    history.doubts.clone_from(&validation.doubts);
    if compares_stores {
        history.run_stores = run_store::compare_all(tree, &validation.set);
    }

    let accepted = Accepted::new(&options.allow, &[]);
    let next = Next::Files(&validation.set);
    let verdict = decide(Way::Against, None, next, &history, &accepted);
    validation.add_changes(verdict.findings(), &verdict.allow_errors);
    Ok(validation)
}
