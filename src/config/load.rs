//! Turns the bytes from Envoy into a checked configuration.

use super::check::check;
use super::checked::Config;
use super::reader::field::Object;
use super::reader::json::Json;
use super::reader::problem::{ConfigError, ConfigErrorKind, ConfigErrors, ConfigWarning, Problems};
use super::reader::protobuf::parse_struct;
use super::reader::table::Group;
use super::settings::PluginSettings;

const ROLE_MISPLACED: &str = "not a setting of the filter. The whole configuration of a body reader is {\"role\": \"body_reader\"}, and only \
    the Wasm module has one: the native module reads bodies itself";

/// Reads a plugin configuration: JSON, or a serialized `google.protobuf.Struct`.
///
/// # Errors
///
/// Every error at once, each with its place, the value given and what is allowed.
pub fn load(bytes: &[u8]) -> Result<Config, ConfigErrors> {
    load_with_warnings(bytes).map(|(config, _)| config)
}

/// Like [`load`], and also returns the path and the message of each of [`Config::warnings`].
///
/// # Errors
///
/// Fails as [`load`] does.
pub fn load_with_warnings(bytes: &[u8]) -> Result<(Config, Vec<ConfigWarning>), ConfigErrors> {
    let mut problems = Problems::default();
    let config = match parse(bytes) {
        Ok(tree) => read(&tree, &mut problems),
        Err(message) => {
            problems.refuse("", message);
            None
        }
    };
    let warnings = problems.into_warnings()?;

    // Each failure should have reported its reason. This message is the fallback.
    let mut config =
        config.ok_or_else(|| single_error("configuration", "refused for an unknown reason"))?;
    config.warnings = warnings.iter().map(ToString::to_string).collect();
    Ok((config, warnings))
}

/// Whether a plugin configuration is `{"role": "body_reader"}`, which makes the Wasm module a body
/// reader and not the filter. [`load`] refuses it.
#[must_use]
pub fn is_body_reader(bytes: &[u8]) -> bool {
    let Ok(Json::Object(mut members)) = parse(bytes) else {
        return false;
    };
    members.retain(|(name, _)| name != "$schema");
    matches!(&*members, [(name, role)] if name == "role" && role.text() == Some("body_reader"))
}

fn single_error(path: &str, message: &str) -> ConfigErrors {
    ConfigErrors(vec![ConfigError {
        path: path.to_owned(),
        message: message.to_owned(),
        kind: ConfigErrorKind::Invalid,
    }])
}

/// Parses JSON, or else a serialized `google.protobuf.Struct`. A protobuf Struct starts with a line
/// feed, which JSON also allows, so JSON is tried first.
fn parse(bytes: &[u8]) -> Result<Json, String> {
    let json = Json::parse(bytes);
    if json.is_err()
        && bytes.first() == Some(&b'\n')
        && let Some(tree) = parse_struct(bytes)
    {
        return Ok(tree);
    }
    json
}

/// Reads the settings from the parsed document, and checks them. The result is valid only if
/// `problems` has no error.
fn read(json: &Json, problems: &mut Problems) -> Option<Config> {
    let mut object = Object::begin(json, "", "an object with store and rules", problems)?;
    // Editors use this field to find the JSON Schema.
    object.ignore("$schema");

    if let Json::Object(members) = json
        && members.iter().any(|(name, _)| name == "role")
    {
        problems.refuse("role", ROLE_MISPLACED);
        return None;
    }

    let mut settings = PluginSettings::read_from(&mut object, problems);
    object.refuse_unknown(problems);
    settings.refuse_missing("", problems);

    check(&mut settings, problems)
}
