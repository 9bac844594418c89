//! What a form says about the record that the operator has seen.

use idempotency_records::record::Found;

/// What a change is fenced by.
pub fn seen(found: &Found) -> String {
    format!(
        "{} {} {}",
        found.state.stored(),
        found.attempt,
        hex::encode(&found.owner)
    )
}
