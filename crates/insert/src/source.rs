//! The user's file, as far as Envoy reads it.

use idempotency_manifest::{File, InputError};

/// Returns the file's text without a final `---`. Refuses an empty file, and a `.json` file that is
/// not valid JSON.
pub fn check_and_trim(file: &File) -> Result<File, InputError> {
    let name = file.name.clone();
    let bytes = file.text_bytes()?;

    if bytes.trim_ascii().is_empty() {
        return Err(InputError(format!("{name}: the file is empty")));
    }
    if name.ends_with(".json")
        && let Err(error) = serde_json::from_slice::<serde::de::IgnoredAny>(bytes)
    {
        return Err(InputError(format!(
            "{name}: Envoy reads this file as JSON: {error}"
        )));
    }

    let bytes = match str::from_utf8(bytes).ok().and_then(without_last_marker) {
        Some(text) => text.into_bytes(),
        None => bytes.to_vec(),
    };
    Ok(File { name, bytes })
}

/// The text without a final `---`, if it has one. That marker would begin a second, empty document.
fn without_last_marker(text: &str) -> Option<String> {
    let (document, rest) = text.rsplit_once("\n---")?;
    let is_empty = rest
        .lines()
        .map(str::trim)
        .all(|line| line.is_empty() || line.starts_with('#'));
    is_empty.then(|| format!("{document}\n{}", rest.trim_start()))
}
