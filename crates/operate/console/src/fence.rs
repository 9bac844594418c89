//! Keeps a form from changing a record that has changed since the operator saw it.

use idempotency_records::record::Found;

/// Sums up a record's state, attempt and owner, like an HTTP entity tag. A form sends this back as
/// `seen`, and the change is made only if the record still has the same tag.
pub fn state_tag(found: &Found) -> String {
    format!(
        "{} {} {}",
        found.state.stored(),
        found.attempt,
        hex::encode(&found.owner)
    )
}
