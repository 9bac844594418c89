//! Finds the name that was probably meant.

const MAX_EDIT_DISTANCE: usize = 2;

/// The known name of which `name` is most likely a typo.
pub fn nearest_name<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let distance = |candidate: &&str| strsim::damerau_levenshtein(name, candidate);
    let nearest = known.into_iter().min_by_key(distance)?;
    (distance(&nearest) <= MAX_EDIT_DISTANCE).then_some(nearest)
}
