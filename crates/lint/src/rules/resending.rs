//! What the routes of Envoy and those of a mesh have in common about retries and mirrors.

use idempotency_manifest::Span;

use crate::codes::Code;
use crate::report::Report;

pub const MIRRORED: &str =
    "requests are mirrored behind the filter: the mirror also executes each of them";
pub const MIRROR_ADVICE: &str = "mirror covered routes only to something without side effects";

pub fn warn_of_mirror(path: &str, span: Span, report: &mut Report) {
    report.warn(Code::Mirroring, (path, span), MIRRORED, MIRROR_ADVICE);
}
