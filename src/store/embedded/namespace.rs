//! A namespace's table descriptor, written once and checked on every open.
//!
//! ```text
//! "IDMG" | table format u32 | buckets u32 | ways u32 | groups u32 | max_records u32
//!   | first grant u32 | seed 16
//! ```
//! The seed is secret: with it, a client could choose keys that share a bucket. Numbers are
//! little-endian. `max_records` is the creator's, kept for the message to an operator only.

use sha2::{Digest as _, Sha256};

use super::geometry::{Geometry, NAMESPACE_BYTES, Seed};
use super::names::Names;
use super::{MAX_TRIES, bucket};
use crate::cas::{Cas, CasError, Seen, Slot};
use crate::encoding::framing::update_framed;

/// Why a table can't be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The namespace holds a table of another geometry.
    #[error(
        "namespace \"{namespace}\" holds a table for max_records {} ({}), this configuration's max_records {} needs another \
         ({}): go back to max_records {}. You can instead restart Envoy, or choose a new `namespace`, but the table then starts \
         empty, so retries of earlier requests run again",
        held.1, held.0, wanted.1, wanted.0, held.1
    )]
    OtherGeometry {
        namespace: String,
        /// The existing geometry and its `max_records`.
        held: (Geometry, u32),
        /// The configured geometry and its `max_records`.
        wanted: (Geometry, u32),
    },
    /// The namespace holds something this build can't read.
    #[error(
        "namespace \"{namespace}\" holds a table of a format this build can't read: go back to the earlier module. You can \
         instead restart Envoy, or choose a new `namespace`, but the table then starts empty, so retries of earlier requests \
         run again"
    )]
    Unreadable { namespace: String },
    /// The index alone takes more than `max_bytes`.
    #[error(
        "max_bytes {max_bytes} is too small: the index of max_records {max_records} alone takes {index_bytes}, and response \
         bodies need room beside it"
    )]
    TooFewBytes {
        max_bytes: u64,
        max_records: u32,
        /// The index size for `max_records`.
        index_bytes: u64,
    },
    /// The host refused.
    #[error("the host refused to read or write shared data")]
    Host,
}

const MAGIC: [u8; 4] = *b"IDMG";

/// What a namespace stores about its table.
#[derive(Clone, Copy)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(super) struct Descriptor {
    pub(super) geometry: Geometry,
    pub(super) max_records: u32,
    /// Each bucket's initial byte budget.
    pub(super) first_grant: u32,
    pub(super) seed: Seed,
}

/// Stores `wanted` in a new namespace, or checks the geometry of an existing one. Returns the
/// namespace's descriptor.
pub(super) fn open_namespace<C: Cas>(
    cas: &C,
    namespace: &str,
    wanted: Descriptor,
) -> Result<Descriptor, OpenError> {
    let name = Names::geometry(namespace);
    let unreadable = || OpenError::Unreadable {
        namespace: namespace.to_owned(),
    };

    for _ in 0..MAX_TRIES {
        let bytes = match cas.load(&name).map_err(|_| OpenError::Host)? {
            Slot::Present { bytes, .. } => bytes,
            Slot::Emptied { .. } => return Err(unreadable()),
            Slot::Absent => match cas.swap(&name, Seen::Absent, &encode(&wanted)) {
                Ok(()) => return Ok(wanted),
                Err(CasError::Conflict) => continue,
                Err(CasError::Host) => return Err(OpenError::Host),
            },
        };

        let held = decode(&bytes).ok_or_else(unreadable)?;
        if held.geometry != wanted.geometry {
            return Err(OpenError::OtherGeometry {
                namespace: namespace.to_owned(),
                held: (held.geometry, held.max_records),
                wanted: (wanted.geometry, wanted.max_records),
            });
        }
        return Ok(held);
    }

    Err(OpenError::Host)
}

/// The name of the table of a plugin that names none. The length in front makes it unambiguous.
#[must_use]
pub fn default_namespace(plugin_name: &[u8], root_id: &[u8]) -> String {
    format!(
        "{}:{}/{}",
        plugin_name.len(),
        String::from_utf8_lossy(plugin_name),
        String::from_utf8_lossy(root_id)
    )
}

/// What the filter logs if the namespace [has other rules](replace_rules_hash).
#[must_use]
pub fn other_rules_warning(namespace: &str) -> String {
    format!(
        "store.shared_data: the table \"{namespace}\" was opened by a configuration with other rules. Unless this one \
         replaces it, give each a `namespace` of its own, or they share their keys. A filter that gets a new `namespace` \
         loses its records, so their retries run again"
    )
}

/// Stores a hash of these rule identifiers in the namespace, and returns whether it has replaced
/// another one. A second call with the same rules therefore returns `false`.
pub fn replace_rules_hash<'a>(
    cas: &impl Cas,
    namespace: &str,
    rules: impl Iterator<Item = &'a str>,
) -> bool {
    let name = Names::rules(namespace);
    let Ok(slot) = cas.load(&name) else {
        return false;
    };

    let mut hasher = Sha256::new();
    for rule in rules {
        update_framed(&mut hasher, rule.as_bytes());
    }
    let digest = hasher.finalize();
    if slot.bytes() == &*digest {
        return false;
    }

    // A worker that wins the race writes the same value.
    cas.swap(&name, slot.seen(), &digest).is_ok() && slot != Slot::Absent
}

fn encode(descriptor: &Descriptor) -> Vec<u8> {
    let geometry = &descriptor.geometry;
    let mut bytes = Vec::with_capacity(NAMESPACE_BYTES);
    bytes.extend_from_slice(&MAGIC);
    for number in [
        u32::from(bucket::FORMAT_VERSION),
        geometry.buckets(),
        u32::from(geometry.ways()),
        geometry.groups(),
        descriptor.max_records,
        descriptor.first_grant,
    ] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    bytes.extend_from_slice(&descriptor.seed);
    bytes
}

/// Returns `None` if this build can't read such a table.
fn decode(bytes: &[u8]) -> Option<Descriptor> {
    let (numbers, seed) = bytes.strip_prefix(&MAGIC)?.split_last_chunk()?;
    let (numbers, []) = numbers.as_chunks::<4>() else {
        return None;
    };
    let &[format, buckets, ways, groups, max_records, first_grant] = numbers else {
        return None;
    };

    let number = u32::from_le_bytes;
    if number(format) != u32::from(bucket::FORMAT_VERSION) {
        return None;
    }

    let geometry = Geometry::from_parts(number(buckets), number(ways), number(groups))?;
    Some(Descriptor {
        geometry,
        max_records: number(max_records),
        first_grant: number(first_grant),
        seed: *seed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn descriptor(max_records: u32) -> Descriptor {
        Descriptor {
            geometry: Geometry::for_records(max_records),
            max_records,
            first_grant: 5,
            seed: [7; 16],
        }
    }

    #[test]
    fn what_was_encoded_is_what_is_decoded() {
        for max_records in [1, 64, 65, 131_072, 1_000_000] {
            let bytes = encode(&descriptor(max_records));
            assert_eq!(bytes.len(), NAMESPACE_BYTES);
            assert_eq!(decode(&bytes), Some(descriptor(max_records)));
            assert_eq!(decode(&bytes[1..]), None);
        }
    }

    #[test]
    fn another_format_is_not_read() {
        let mut bytes = encode(&descriptor(9));
        bytes[4] = 200;
        assert_eq!(decode(&bytes), None);
    }
}
