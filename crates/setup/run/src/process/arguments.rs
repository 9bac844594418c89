//! Envoy's command line.

use std::ffi::OsString;
use std::path::Path;

use crate::Error;

/// Envoy writes the address of its admin interface into the file that follows.
pub const ADMIN_ADDRESS_PATH: &str = "--admin-address-path";
const OTHER_CONFIGURATION: [&str; 3] = ["-c", "--config-path", "--config-yaml"];
/// With these, Envoy prints something and ends.
const NO_START: [&str; 4] = ["--version", "--hot-restart-version", "--help", "-h"];
/// With a base ID, the user has chosen to keep the shared memory of hot restarts.
const HOT_RESTART_CHOICES: [&str; 3] = [
    "--disable-hot-restart",
    "--base-id",
    "--use-dynamic-base-id",
];

/// Returns Envoy's arguments: `output` as its file, our defaults, and the user's `extra` ones.
pub fn for_envoy(output: &Path, extra: &[OsString]) -> Result<Vec<OsString>, Error> {
    let find = |flags: &[&'static str]| {
        let mut flags = flags.iter().copied();
        flags.find(|flag| has_flag(extra, flag))
    };

    if let Some(flag) = find(&OTHER_CONFIGURATION) {
        return Err(Error::usage(format!(
            "{flag} after --: Envoy must load only the file that `protect` has written and checked. Put that \
             configuration into your Envoy's file, and run `idempotency protect`"
        )));
    }
    if find(&["--restart-epoch"]).is_some() {
        return Err(Error::usage(
            "--restart-epoch after --: `run` makes no hot restarts. For those, start Envoy yourself, as in \
             docs/reference/run.md#start-envoy-yourself",
        ));
    }

    if let Some(flag) = find(&NO_START).or(has_other_mode(extra).then_some("--mode")) {
        return Err(Error::usage(format!(
            "{flag} after --: Envoy would end without serving a request. Leave it out, or run Envoy yourself, as in \
             `envoy --mode validate -c protected.yaml`"
        )));
    }

    let mut arguments = vec!["--config-path".into(), output.into()];
    if find(&HOT_RESTART_CHOICES).is_none() {
        arguments.push("--disable-hot-restart".into());
    }
    if find(&["--drain-strategy"]).is_none() {
        arguments.extend(["--drain-strategy".into(), "immediate".into()]);
    }
    arguments.extend_from_slice(extra);
    Ok(arguments)
}

/// Whether `--mode` has another value than `serve`.
fn has_other_mode(extra: &[OsString]) -> bool {
    let line = extra.join(" ".as_ref());
    let line = line.to_string_lossy();
    let mut words = line.split([' ', '=']).skip_while(|word| *word != "--mode");

    words.next().is_some() && words.next() != Some("serve")
}

/// Envoy also takes a flag and its value as one argument.
pub fn has_flag(arguments: &[OsString], flag: &str) -> bool {
    let mut arguments = arguments.iter();
    arguments.any(|argument| argument.to_string_lossy().split([' ', '=']).next() == Some(flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(extra: &[&str]) -> Result<String, Error> {
        let extra: Vec<OsString> = extra.iter().map(Into::into).collect();
        let arguments = for_envoy("protected.yaml".as_ref(), &extra)?;

        Ok(arguments.join(" ".as_ref()).into_string().unwrap())
    }

    #[test]
    fn our_two_flags_give_way_to_those_of_the_user() {
        for (extra, expected) in [
            (&[][..], "--disable-hot-restart --drain-strategy immediate"),
            (
                &["--drain-strategy", "gradual"],
                "--disable-hot-restart --drain-strategy gradual",
            ),
            (&["--base-id 7"], "--drain-strategy immediate --base-id 7"),
            (
                &["--disable-hot-restart"],
                "--drain-strategy immediate --disable-hot-restart",
            ),
        ] {
            let expected = format!("--config-path protected.yaml {expected}");
            assert_eq!(line(extra).unwrap(), expected);
        }
    }

    #[test]
    fn another_configuration_and_a_hot_restart_are_refused() {
        for argument in [
            "-c",
            "-c envoy.yaml",
            "--config-path=envoy.yaml",
            "--config-yaml",
            "--restart-epoch",
        ] {
            assert!(line(&["-l", "warn", argument]).is_err(), "{argument}");
        }
    }
}
