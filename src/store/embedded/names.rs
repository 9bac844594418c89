//! Shared-data key names, which are unique per namespace.

use std::fmt::Write as _;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

use super::geometry::Geometry;

/// The longest escaped namespace that appears in a name. A longer one is hashed.
const MAX_NAMESPACE_BYTES: usize = 64;

/// Formats names in a reused buffer.
#[derive(Debug)]
pub(super) struct Names {
    buffer: String,
    /// The length of the prefix that all names share.
    prefix: usize,
}

impl Names {
    pub(super) fn new(namespace: &str, geometry: &Geometry) -> Self {
        let mut buffer = String::with_capacity(128);
        // Writing into a String doesn't fail.
        let _ = write!(
            buffer,
            "idem:{}:{}x{}:",
            escaped(namespace),
            geometry.buckets(),
            geometry.ways()
        );

        let prefix = buffer.len();
        Self { buffer, prefix }
    }

    /// Returns the key of the table descriptor.
    pub(super) fn geometry(namespace: &str) -> String {
        format!("idem:{}:geometry", escaped(namespace))
    }

    /// Returns the key of the rules' hash.
    pub(super) fn rules(namespace: &str) -> String {
        format!("idem:{}:rules", escaped(namespace))
    }

    pub(super) fn bucket(&mut self, bucket: u32) -> &str {
        self.name(&[('b', bucket)])
    }

    pub(super) fn slot(&mut self, bucket: u32, slot: u8) -> &str {
        self.name(&[('s', bucket), ('.', slot.into())])
    }

    pub(super) fn ledger(&mut self, group: u32) -> &str {
        self.name(&[('l', group)])
    }

    fn name(&mut self, parts: &[(char, u32)]) -> &str {
        self.buffer.truncate(self.prefix);
        for (mark, number) in parts {
            // Writing to a string can't fail.
            let _ = write!(self.buffer, "{mark}{number:x}");
        }
        &self.buffer
    }
}

/// Escapes a namespace for use in a name, so that no two namespaces give the same text.
///
/// Letters, digits, `_`, `.` and `-` stand for themselves, and other bytes become `%XX`. A long
/// namespace becomes `~` and its SHA-256, and `~` itself is always escaped.
fn escaped(namespace: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'.').remove(b'-');

    let escaped = utf8_percent_encode(namespace, ESCAPED).to_string();
    if escaped.len() > MAX_NAMESPACE_BYTES {
        format!("~{}", hex::encode(Sha256::digest(namespace)))
    } else {
        escaped
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn namespaces_never_share_a_name() {
        let long = "n".repeat(100);
        let longer = "n".repeat(101);
        let hashed = escaped(&long);
        let namespaces = [
            "",
            "a",
            "a:b",
            "a%3Ab",
            "a%3ab",
            "a:geometry",
            "é",
            "%",
            "~",
            &long,
            &longer,
            &hashed,
        ];
        let names: BTreeSet<String> = namespaces
            .iter()
            .map(|namespace| Names::geometry(namespace))
            .collect();
        assert_eq!(names.len(), namespaces.len(), "{names:?}");
        assert!(
            names
                .iter()
                .all(|name| name.is_ascii() && name.len() < 90 && name.matches(':').count() == 2)
        );
    }

    #[test]
    fn parts_of_a_table_have_different_names() {
        let mut names = Names::new("a", &Geometry::for_records(1_000));
        let mut seen = BTreeSet::new();
        for bucket in 0..40 {
            assert!(seen.insert(names.bucket(bucket).to_owned()));
            assert!(seen.insert(names.ledger(bucket).to_owned()));
            for slot in 0..64 {
                assert!(seen.insert(names.slot(bucket, slot).to_owned()));
            }
        }
    }
}
