//! Applies a new output to the running Envoy, when `protect` or `SIGHUP` asks for that.
//!
//! Nothing watches the output's file. Git can put back an older one, with which retries would run
//! again.

use std::sync::Arc;
use std::time::Duration;

use envoy_yaml::{File, InputError, Loaded};
use idempotency_check::check_filled_in;

use super::private_copy::load_filter;
use super::validation::validate_output;
use super::{Notice, Own};
use crate::control::{Control, Outcome};
use crate::reload::{self, Failure, PrivateFolder};
use crate::split::{Change, Swap};
use crate::stop_limit::stop_limit;
use crate::supervisor::{Interruption, Supervisor};

/// Takes the output that Envoy runs, and returns the one that `SIGHUP` may apply. The error is a
/// warning for the user. A thread calls it, so it may be slow.
pub type OnHangup = Arc<dyn Fn(&[u8]) -> Result<Vec<u8>, String> + Send + Sync>;

impl Own<'_> {
    pub(super) fn follow_requests(
        &mut self,
        supervisor: &mut Supervisor,
    ) -> Result<(), Interruption> {
        if let Some(request) = self.control.as_ref().and_then(Control::take) {
            let result = self.apply(supervisor, &request.output);
            request.answer(result.as_ref().map_or(Outcome::Stopping, Outcome::clone));
            self.warn_of(&result?);
        } else if supervisor.take_hangup() {
            self.follow_hangup(supervisor)?;
        }

        self.remove_earlier_routes(supervisor)
    }

    fn follow_hangup(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption> {
        let on_hangup = Arc::clone(&self.options.on_hangup);
        let running = self.output.clone();

        match supervisor.in_background(self, move || on_hangup(&running))? {
            Ok(output) => {
                let outcome = self.apply(supervisor, &output)?;
                if outcome == Outcome::Unchanged {
                    (self.notify)(Notice::Unchanged);
                }
                self.warn_of(&outcome);
            }
            Err(warning) => (self.notify)(Notice::Warning(&warning)),
        }
        Ok(())
    }

    /// Gives Envoy all of `output`, or nothing.
    fn apply(
        &mut self,
        supervisor: &mut Supervisor,
        output: &[u8],
    ) -> Result<Outcome, Interruption> {
        let file = self.options.output_file(output);
        // Standard input and a pipe can be read only once.
        let settings = Some(&self.options.settings).filter(|path| path.is_file());
        let settings = settings.and_then(|path| File::read(path).ok());
        if let Err(InputError(why)) = check_filled_in(&file, &Vec::from_iter(&settings)) {
            return Ok(Outcome::Invalid(why));
        }

        let filter = match load_filter(&file) {
            Ok(filter) => filter,
            Err(why) => return Ok(Outcome::Invalid(why)),
        };

        let swap = match self.change_to(output) {
            Change::None => {
                self.follow_output(output);
                return Ok(Outcome::Unchanged);
            }
            Change::Swap(swap) => Ok(swap),
            Change::Restart(why) => Err(why),
        };

        // Also before a restart, which would fail with such an output.
        if let Err(outcome) = self.validate(supervisor, output)? {
            return Ok(outcome);
        }

        // The module's file may have been replaced during the validation.
        match (swap, self.change_to(output)) {
            (Err(why), _) | (_, Change::Restart(why)) => Ok(Outcome::NeedsRestart(why)),
            (Ok(swap), _) => self.swap_in(supervisor, swap, output, &filter),
        }
    }

    fn change_to(&self, output: &[u8]) -> Change {
        // Envoy reads that file for each new filter, and would run both modules side by side.
        if self.modules.have_changed() {
            return Change::Restart("the module has changed".to_owned());
        }

        match &self.copy {
            Ok(copy) => copy.change_to(output),
            Err(_) if self.output == output && !self.is_in_doubt => Change::None,
            Err(why) => Change::Restart(why.clone()),
        }
    }

    fn validate(
        &mut self,
        supervisor: &mut Supervisor,
        output: &[u8],
    ) -> Result<Result<(), Outcome>, Interruption> {
        // Without a folder there is no copy, so nothing is applied.
        if self.folder.is_none() {
            return Ok(Ok(()));
        }

        // Envoy chooses its parser by the extension.
        let extension = self.options.output.extension().unwrap_or_default();
        let name = format!("candidate.{}", extension.display());
        // The folder of the copy may be gone, and the restart for that needs a valid output too.
        let written =
            PrivateFolder::create().and_then(|folder| folder.write(&name, output).map(|()| folder));
        let folder = match written {
            Ok(folder) => folder,
            Err(error) => {
                let why = format!("`idempotency run` {}", error.message);
                return Ok(Err(Outcome::NeedsRestart(why)));
            }
        };

        let file = folder.path(&name);
        let working_folder = self.options.folder.clone();
        let arguments = self.options.envoy_arguments.clone();
        let environment = self.options.envoy_environment.clone();
        supervisor.in_background(self, move || {
            validate_output(&file, &working_folder, &arguments, &environment)
                .map_err(Outcome::Rejected)
        })
    }

    fn swap_in(
        &mut self,
        supervisor: &mut Supervisor,
        swap: Swap,
        output: &[u8],
        filter: &Loaded,
    ) -> Result<Outcome, Interruption> {
        let is_enforcing = filter.config.enforced_rules().next().is_some();

        // Payments can begin under the new rules from the first step on, whatever comes of the rest.
        // A limit that the user has chosen stays.
        if let Some(drain) = &mut self.drain
            && !drain.waits_for_all_requests
        {
            drain.timeout = drain
                .timeout
                .max(stop_limit(&filter.config, Duration::ZERO));
        }

        let result = self.send_to_envoy(supervisor, swap);
        if let Ok(copy) = &mut self.copy {
            copy.keep_earlier_routes(&filter.config);
        }
        let may_have_filter = matches!(result, Ok(Ok(()) | Err(Failure::Unknown(_))) | Err(_));
        if let Some(keeper) = self.keeper.as_mut().filter(|_| may_have_filter) {
            keeper.follow(filter);
        }

        Ok(match result? {
            Ok(()) => {
                self.follow_output(output);
                let drain_timeout = self
                    .drain
                    .as_ref()
                    .map_or(Duration::ZERO, |drain| drain.timeout);
                (self.notify)(Notice::Reloaded {
                    is_enforcing,
                    drain_timeout,
                });
                Outcome::Applied
            }
            Err(Failure::Draining) => Outcome::Draining,
            Err(Failure::Rejected(why)) => Outcome::Rejected(why),
            Err(Failure::Impossible(why)) => Outcome::NeedsRestart(why),
            Err(Failure::Unknown(why)) => {
                self.is_in_doubt = true;
                self.copy = Err(format!("an earlier change has an unknown result ({why})"));
                Outcome::Failed(why)
            }
        })
    }

    /// If that fails, the routes stay until the next change, and no request takes them.
    fn remove_earlier_routes(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption> {
        let Ok(copy) = &mut self.copy else {
            return Ok(());
        };

        match copy.take_due_removal() {
            Some(swap) => self.send_to_envoy(supervisor, swap).map(drop),
            None => Ok(()),
        }
    }

    fn send_to_envoy(
        &mut self,
        supervisor: &mut Supervisor,
        swap: Swap,
    ) -> Result<Result<(), Failure>, Interruption> {
        let copy = match &mut self.copy {
            Ok(copy) => copy,
            Err(why) => return Ok(Err(Failure::Impossible(why.clone()))),
        };
        let updates = copy.updates(&swap.parts);
        let admin = copy.admin.clone();
        let folder = copy.folder;

        let result = reload::swap(supervisor, self, &admin, folder, &updates)?;
        if let (Ok(()), Ok(copy)) = (&result, &mut self.copy) {
            copy.follow(swap.next);
        }
        Ok(result)
    }

    /// Notes that Envoy runs `output`.
    fn follow_output(&mut self, output: &[u8]) {
        output.clone_into(&mut self.output);
        (self.notify)(Notice::Serving(output));

        if let Some(service) = &mut self.store_service {
            service.follow(output);
        }
    }

    fn warn_of(&self, outcome: &Outcome) {
        let warning = match outcome {
            Outcome::Applied | Outcome::Unchanged | Outcome::Starting | Outcome::Stopping | Outcome::Denied => return,
            Outcome::NeedsRestart(why) => {
                format!("the change isn't live yet, because {why}\n  -> restart this command")
            }
            Outcome::Draining => {
                "the change isn't live yet, because Envoy is being drained\n  -> restart this command"
                    .to_owned()
            }
            Outcome::Rejected(why) => format!(
                "Envoy rejects the change, and keeps serving with its earlier configuration: {why}"
            ),
            Outcome::Invalid(why) => format!(
                "this command refuses the change, and Envoy keeps serving with its earlier configuration: {why}"
            ),
            Outcome::Failed(why) => {
                format!("can't tell whether Envoy has the change: {why}\n  -> restart this command")
            }
        };

        (self.notify)(Notice::Warning(&warning));
    }
}
