//! Suggests the name that was probably meant.

const MAX_EDIT_DISTANCE: usize = 2;

/// Suggests a similar name, if there is one: ` (did you mean redis-link?)`.
pub fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let distance = |candidate: &&str| strsim::damerau_levenshtein(name, candidate);

    match known.into_iter().min_by_key(distance) {
        Some(nearest) if distance(&nearest) <= MAX_EDIT_DISTANCE => {
            format!(" (did you mean {nearest}?)")
        }
        _ => String::new(),
    }
}
