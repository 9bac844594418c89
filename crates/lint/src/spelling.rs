//! Suggests the name that was probably meant.

/// Suggests a similar name, if there is one: ` (did you mean redis-link?)`.
pub fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let distance = |one: &&str| strsim::damerau_levenshtein(name, one);
    let nearest = known
        .into_iter()
        .min_by_key(distance)
        .filter(|nearest| distance(nearest) <= 2);
    nearest
        .map(|nearest| format!(" (did you mean {nearest}?)"))
        .unwrap_or_default()
}
