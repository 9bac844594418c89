//! What the routes of Envoy and those of a mesh have in common about retries and mirrors.

pub const MIRRORED: &str =
    "requests are mirrored behind the filter: the mirror also executes each of them";
pub const MIRROR_ADVICE: &str = "mirror covered routes only to something without side effects";
