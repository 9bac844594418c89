//! What a form says about the record that the operator has seen.

use idempotency_records::record::Found;

/// Summarises a record's state, attempt and owner. A form sends this back, and the change is made
/// only if the record still has the same summary.
pub fn seen(found: &Found) -> String {
    format!(
        "{} {} {}",
        found.state.stored(),
        found.attempt,
        hex::encode(&found.owner)
    )
}
