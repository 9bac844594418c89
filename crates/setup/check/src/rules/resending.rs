//! What the routes of Envoy and those of a mesh have in common about retries and mirrors.

pub const MIRRORED: &str = "requests are mirrored after they have passed the idempotency filter, \
    so the mirror runs each request too";
pub const MIRROR_ADVICE: &str = "mirror covered routes only to something without side effects";
