//! A set of header names.

use std::cmp::Ordering;

/// Header names, compared without case (RFC 9110 section 5.1).
#[derive(Debug, Default)]
pub struct NameSet<'a>(Vec<&'a [u8]>);

impl<'a> NameSet<'a> {
    /// Up to this size, a linear search is faster than sorting.
    const MAX_UNSORTED: usize = 16;

    #[must_use]
    pub fn new(mut names: Vec<&'a [u8]>) -> Self {
        if names.len() > Self::MAX_UNSORTED {
            names.sort_unstable_by(|a, b| compare_names(a, b));
        }
        Self(names)
    }

    #[must_use]
    pub fn has(&self, name: &[u8]) -> bool {
        if self.0.len() <= Self::MAX_UNSORTED {
            return self.0.iter().any(|known| known.eq_ignore_ascii_case(name));
        }
        self.0
            .binary_search_by(|probe| compare_names(probe, name))
            .is_ok()
    }
}

fn compare_names(a: &[u8], b: &[u8]) -> Ordering {
    a.iter()
        .map(u8::to_ascii_lowercase)
        .cmp(b.iter().map(u8::to_ascii_lowercase))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_set_has_its_names_in_any_case_and_no_other(
            names in prop::collection::vec("[a-cA-C]{0,3}", 0..40), asked in "[a-cA-C]{0,3}",
        ) {
            let bytes: Vec<&[u8]> = names.iter().map(|name| name.as_bytes()).collect();
            let expected = names.iter().any(|name| name.eq_ignore_ascii_case(&asked));
            prop_assert_eq!(NameSet::new(bytes).has(asked.as_bytes()), expected);
        }
    }
}
