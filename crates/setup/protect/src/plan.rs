//! Makes a [`Protected`] of settings and a bootstrap. It reads and writes nothing.

use std::path::Path;

use envoy_templates::run::Run;
use envoy_yaml::{File, Lookup};

use crate::built_in::{Planned, Rules};
use crate::error::Error;
use crate::own::Own;
use crate::protected::Protected;

/// A bootstrap, with the settings that are to protect it.
#[allow(clippy::large_enum_variant, reason = "there is one for each change")]
pub enum Bootstrap<'a> {
    /// The user's own, with the section `envoy`.
    Own(Own<'a>),
    /// That of `run --upstream`. Its routes are ours, so it needs none of the copies and guards that
    /// a user's routes get, and which would slow each payment down.
    BuiltIn { envoy: &'a Run, rules: Rules },
}

pub fn plan(bootstrap: Bootstrap<'_>) -> Result<Protected, Error> {
    let file = |path: &Path, text: String| File {
        name: path.display().to_string(),
        bytes: text.into_bytes(),
    };

    Ok(match bootstrap {
        Bootstrap::Own(own) => {
            let inserted = own.add_filter()?;
            let output = file(own.output, inserted.text);

            Protected {
                findings: inserted.findings,
                differences: inserted.changes,
                warnings: inserted.warnings,
                ..Protected::parse(output, Lookup::Among(own.xds_files))?
            }
        }
        Bootstrap::BuiltIn { envoy, rules } => {
            let output = file(
                &envoy.paths.module.with_file_name("envoy.yaml"),
                rules.render(envoy),
            );

            Protected {
                settings: rules.settings.clone(),
                findings: rules.risks.clone(),
                built_in: Some(Planned::new(rules, envoy)),
                ..Protected::parse(output, Lookup::Among(&[]))?
            }
        }
    })
}
