//! Where a change comes from, and how it becomes a protected configuration. Only this differs between
//! the two bootstraps, once Envoy runs.

mod hangup;
mod output;
pub mod remake;
mod served;
mod settings;

use std::path::Path;

use envoy_yaml::File;
use idempotency::config::Config;
use idempotency_protect::journal::Service;
use idempotency_protect::{Accepted, Protected};
use serde_json::Value;

pub use self::output::Output;
pub use self::served::Served;
pub use self::settings::Settings;
use crate::Error;

#[allow(clippy::large_enum_variant, reason = "there is one")]
pub enum Source<'a> {
    /// A change is an edit of the settings.
    BuiltIn(Settings<'a>),
    /// A change is another output of `protect`.
    Own(Output),
}

impl Source<'_> {
    /// The name of the file that a change replaces.
    pub fn name(&self) -> &str {
        match self {
            Self::BuiltIn(source) => &source.file.name,
            Self::Own(source) => &source.name,
        }
    }

    /// The path by which `protect` finds this `run`. `None` if there is no file to change.
    pub fn control_path(&self) -> Option<&Path> {
        match self {
            Self::BuiltIn(source) => source.settings_path(),
            Self::Own(source) => Some(&source.output),
        }
    }

    /// Takes the new content of that file, and the codes that the user has accepted with it.
    pub fn plan(&self, bytes: Vec<u8>, allow: &[String]) -> Result<(Protected, Accepted), Error> {
        let name = self.name().to_owned();
        let file = File { name, bytes };

        match self {
            Self::BuiltIn(source) => source.plan(&file, allow),
            Self::Own(source) => Ok((source.read(file)?, Accepted::new(allow, &[]))),
        }
    }

    /// Plans what is `serving` again, with the filter's `earlier` settings from the store's note.
    pub fn plan_earlier(&self, serving: &Protected, earlier: Value) -> Option<Protected> {
        match self {
            Self::BuiltIn(source) => source.plan_earlier(serving, earlier),
            Self::Own(source) => source.plan_earlier(serving, earlier).ok(),
        }
    }

    /// Who this `run` is in the store's note.
    pub fn service(&self, config: &Config) -> Service {
        match self {
            Self::BuiltIn(source) => source.service.clone(),
            Self::Own(source) => Service::of_own_envoy(&source.settings, config),
        }
    }

    /// Notes that Envoy has accepted this configuration, at its start or by a reload.
    pub fn follow(&self, serving: &Protected) {
        match self {
            Self::BuiltIn(source) => source.keep(serving),
            Self::Own(source) => source.served.keep(&serving.file.bytes),
        }
    }
}
