//! Reads the outputs that `protect` and `SIGHUP` have for the running Envoy.

use std::path::PathBuf;

use envoy_yaml::File;
use idempotency_check::check_filled_in;
use idempotency_protect::Protected;
use idempotency_protect::commands::plan_with_noted;
use idempotency_records::store::Store;
use serde_json::Value;

use super::hangup::Hangup;
use super::remake::Remake;
use super::served::Served;
use crate::Error;
use crate::process::envoy::Envoy;

pub struct Output {
    /// The output, as the user has named it and as an absolute path.
    pub name: String,
    pub output: PathBuf,
    pub settings: PathBuf,
    pub served: Served,
    pub module: &'static [u8],
}

impl Output {
    pub fn read(&self, output: File) -> Result<Protected, Error> {
        // Its comments can accept a finding. Standard input and a pipe can be read only once.
        let settings = Some(&self.settings).filter(|path| path.is_file());
        let settings = settings.and_then(|path| File::read(path).ok());

        check_filled_in(&output, &Vec::from_iter(&settings))?;
        Protected::read(output)
    }

    pub fn plan_earlier(&self, serving: &Protected, earlier: Value) -> Result<Protected, Error> {
        let settings = File::read(&self.settings)?;
        let planned = plan_with_noted(&settings, earlier, &serving.settings.config, self.module)?;

        let name = self.name.clone();
        self.read(File {
            name,
            ..planned.file
        })
    }

    /// `served` has the filter's settings whose records may still exist, and `store` notes more.
    pub fn hangup(&self, envoy: Envoy, store: Option<Store>, served: Vec<String>) -> Hangup {
        Hangup {
            settings: self.settings.clone(),
            output: self.name.clone().into(),
            remake: Remake {
                envoy,
                module: self.module,
                store,
                served,
                allow: Vec::new(),
            },
        }
    }
}
