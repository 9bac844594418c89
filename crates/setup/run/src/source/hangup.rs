//! Finds the output for `SIGHUP`. It first makes that again if its inputs have changed, as a start
//! does.

use std::path::PathBuf;

use envoy_yaml::File;
use idempotency_protect::Way;
use idempotency_protect::folder::{LastOutput, is_not_regular, systemd};

use super::remake::{self, Remake, Remark};
use crate::Error;

pub struct Hangup {
    pub(super) settings: PathBuf,
    pub(super) output: PathBuf,
    pub(super) remake: Remake,
}

impl Hangup {
    /// It may be slow.
    pub fn read_output(&self) -> (Remark, Result<Vec<u8>, Error>) {
        if systemd::credential(&self.output).is_some() {
            let why = format!(
                "this command sees only the copy of {} that systemd has made at the start\n  -> to apply your settings, \
                 run `idempotency protect`",
                self.output.display()
            );
            return (Remark::None, Err(Error::usage(why)));
        }

        let remark = self.apply_edits().unwrap_or(Remark::None);
        let output = File::read(&self.output);
        (remark, output.map(|file| file.bytes).map_err(Error::from))
    }

    /// `None` if the settings or their output can't be read.
    fn apply_edits(&self) -> Option<Remark> {
        // Standard input and a pipe can be read only once.
        if is_not_regular(&self.settings) {
            return None;
        }
        let settings = File::read(&self.settings).ok()?;
        let last = LastOutput::read_for(&settings).ok()??;

        // After an upgrade, this process is the older version, and must not put its module back.
        if remake::has_other_module(&settings, self.remake.module) {
            return Some(Remark::Warning(
                "the module in the folder is not that of this process, so SIGHUP applies no edit\n  -> restart this command"
                    .to_owned(),
            ));
        }
        Some(remake::apply_edits(Way::Hangup, &settings, &last, &self.remake).0)
    }
}
