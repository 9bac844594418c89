//! Keeps `init` from writing settings with a finding that the user must accept, as far as it can see
//! the cause.

use clap::builder::PossibleValuesParser;
use idempotency::config::Config;
use idempotency_check::repeats::{Group, group_findings};
use idempotency_check::{Code, Finding, accepting_comment, run_warnings};
use idempotency_settings::{Client, ConfigFile, EnvoySection, Given, Settings};

use idempotency_protect::commands::risks_of_new_settings;
use idempotency_protect::{Accepted, accepted};

use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub struct AcceptanceArgs {
    /// Accept a finding for good, by a comment in the new file. CODE is the code that its message
    /// has in square brackets. May be repeated.
    #[arg(long, value_name = "CODE", value_parser = code_parser(), display_order = 100)]
    pub allow: Vec<String>,
}

fn code_parser() -> PossibleValuesParser {
    let codes = Code::ALL.iter().filter(|code| code.can_stop_set_up());
    PossibleValuesParser::new(codes.map(|code| code.name()))
}

impl AcceptanceArgs {
    /// Appends the comments that accept the findings of `--allow`.
    pub fn add_comments(&self, mut yaml: String) -> String {
        if !self.allow.is_empty() {
            yaml.push_str("\n# The findings that you have accepted. `idempotency validate --explain CODE` describes each.\n");
        }

        for code in &self.allow {
            yaml.push_str(&accepting_comment(code));
            yaml.push('\n');
        }
        yaml
    }
}

/// Fails if the new `settings` have a finding that no comment accepts. `risks` are the findings
/// about their store.
pub fn check(settings: &ConfigFile, config: &Config, risks: Vec<Finding>) -> Result<(), Failure> {
    let findings = match &settings.envoy {
        Some(section) => for_own_envoy(settings, section, risks)?,
        None if settings.run.is_some() => for_run(settings, config, risks)?,
        None => Vec::new(),
    };
    if findings.is_empty() {
        return Ok(());
    }

    debug_assert!(
        findings.iter().all(|found| found.code.can_stop_set_up()),
        "--allow doesn't take one of these codes: give it `stops_set_up` in the table of codes"
    );
    let mut lines: Vec<String> = group_findings(&findings)
        .iter()
        .map(Group::describe)
        .collect();
    let step = "pass --allow CODE, which adds its line to the new file";
    lines.push(accepted::not_written(&accepted::codes(&findings), step));
    Err(Failure::findings(lines.join("\n")))
}

fn for_own_envoy(
    settings: &ConfigFile,
    section: &EnvoySection,
    risks: Vec<Finding>,
) -> Result<Vec<Finding>, Failure> {
    let (bootstrap, mut findings) = risks_of_new_settings(settings, section)?;
    findings.extend(risks);

    let acceptance = Accepted::new(&[], &[&settings.file, &bootstrap]);
    Ok(acceptance.missing_for(findings))
}

fn for_run(
    file: &ConfigFile,
    config: &Config,
    mut findings: Vec<Finding>,
) -> Result<Vec<Finding>, Failure> {
    let settings = Settings::resolve(&Given::default(), file.run.as_ref(), Client::Envoy)?;

    if let Ok(proxy) = settings.proxy() {
        findings.extend(run_warnings(
            &file.file,
            config,
            proxy.listen,
            &proxy.trust,
        )?);
    }
    Ok(Accepted::new(&[], &[&file.file]).missing_for(findings))
}
