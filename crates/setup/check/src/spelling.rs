//! Suggests the name that was probably meant.

use envoy_yaml::nearest_name;

/// Suggests a similar name, if there is one: ` (did you mean redis-link?)`.
pub fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    nearest_name(name, known).map_or_else(String::new, |meant| format!(" (did you mean {meant}?)"))
}
