//! Hints for configuration errors that need more than the loader's message.

use crate::manifest::{Plugin, place_in};

/// Returns the hint for a loader message, or an empty string.
pub fn for_message(message: &str, plugin: &Plugin) -> &'static str {
    if message.starts_with("not valid JSON") {
        return for_syntax(message, plugin);
    }
    let given = message.strip_prefix("got \"").and_then(|rest| rest.split('"').next()).unwrap_or_default();
    let is_count = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let unit =
        |unit| message.contains("a unit (ms, s, m or h)") && given.strip_suffix(unit).is_some_and(is_count);
    match () {
        () if unit("d") => "there is no unit for days: write 24h for one day",
        () if unit("min") || unit("sec") => "write m for minutes and s for seconds",
        () => "",
    }
}

fn for_syntax(message: &str, plugin: &Plugin) -> &'static str {
    let text = String::from_utf8_lossy(&plugin.json);
    let here = place_in(message)
        .and_then(|(line, column)| text.lines().nth(line.checked_sub(1)?)?.get(column.checked_sub(1)?..));
    let here = here.unwrap_or_default();
    if here.starts_with('/') || here.starts_with('#') {
        "JSON has no comments: put them beside the configuration, in the YAML around it"
    } else if message.contains("trailing comma") {
        "remove the comma before the closing bracket"
    } else if here.starts_with('\'') {
        "JSON has double quotes only"
    } else if plugin.yaml_as_json().is_some() {
        "this is YAML: write it as JSON. Only a google.protobuf.Struct, and the pluginConfig of a mesh, may be YAML"
    } else {
        ""
    }
}
