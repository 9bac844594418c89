//! What Envoy gets in place of a file's content.

use std::fs;
use std::path::Path;

const RUNTIME: &str = "envoy.wasm.runtime.v8";

/// Returns the substitute of a module that `precompiled_modules` has, or of a configuration that
/// names V8.
pub fn substitute_file(path: &Path, precompiled_modules: &Path) -> Option<Vec<u8>> {
    // What is read from a pipe would be lost to Envoy.
    if !path.is_file() {
        return None;
    }

    let content = fs::read(path).ok()?;
    if content.starts_with(b"\0asm") {
        return with_machine_code(&content, precompiled_modules);
    }

    let text = String::from_utf8(content).ok()?;
    if !text.contains(RUNTIME) || text.contains("allow_precompiled") {
        return None;
    }

    Some(allow_precompiled(&text).into_bytes())
}

/// A precompiled module is the module with one more section at its end.
fn with_machine_code(module: &[u8], precompiled_modules: &Path) -> Option<Vec<u8>> {
    for entry in fs::read_dir(precompiled_modules).ok()? {
        let precompiled = fs::read(entry.ok()?.path()).ok()?;
        let Some(section) = precompiled.strip_prefix(module) else {
            continue;
        };

        // The test of a truncated module must not get the whole one.
        if is_one_custom_section(section) {
            return Some(precompiled);
        }
    }

    None
}

/// A custom section is a zero, the length of its content in LEB128, and that content.
fn is_one_custom_section(bytes: &[u8]) -> bool {
    let Some((0, mut rest)) = bytes.split_first() else {
        return false;
    };

    let mut length = 0;
    for shift in [0, 7, 14, 21] {
        let Some(byte) = rest.split_off_first() else {
            return false;
        };
        length |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return length == rest.len();
        }
    }

    false
}

/// Adds the setting behind each `runtime`. The text is not parsed, because tests rely on how Envoy
/// reads it. With a spelling that is not known here, Envoy compiles the module itself.
fn allow_precompiled(text: &str) -> String {
    let in_json = format!("\"{RUNTIME}\"");
    let in_yaml = format!("runtime: {RUNTIME}");
    let mut changed = String::new();

    for line in text.split_inclusive('\n') {
        let content = line.trim_start_matches(' ');
        if content.strip_suffix('\n') == Some(&in_yaml) {
            changed += line;
            changed += &line.replace(&in_yaml, "allow_precompiled: true");
        } else if line.contains("\"runtime\":") {
            changed += &line.replace(&in_json, &format!("{in_json}, \"allow_precompiled\": true"));
        } else {
            changed += line;
        }
    }

    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_follows_each_runtime_in_yaml_and_json() {
        let yaml = "vm_config:\n  runtime: envoy.wasm.runtime.v8\n  vm_id: a\n";
        let json = r#"[{"runtime":"envoy.wasm.runtime.v8"},{"runtime": "envoy.wasm.runtime.v8"}]"#;

        assert_eq!(
            allow_precompiled(yaml),
            "vm_config:\n  runtime: envoy.wasm.runtime.v8\n  allow_precompiled: true\n  vm_id: a\n"
        );
        assert_eq!(
            allow_precompiled(json),
            json.replace('}', r#", "allow_precompiled": true}"#)
        );
    }

    #[test]
    fn another_mention_of_the_runtime_stays_as_it_is() {
        let text = "# runtime: envoy.wasm.runtime.v8\nprefix: \"envoy.wasm.runtime.v8\"\n";

        assert_eq!(allow_precompiled(text), text);
    }

    #[test]
    fn the_rest_of_a_truncated_module_is_no_section() {
        let long_section = [&[0, 0x81, 0x01][..], &[7; 129]].concat();

        assert!(is_one_custom_section(&long_section));
        assert!(!is_one_custom_section(
            &[&[0, 1, 7], &long_section[..]].concat()
        ));
        assert!(!is_one_custom_section(&[11, 1, 7]));
        assert!(!is_one_custom_section(&[]));
    }
}
