//! Gets a request's body to a filter that Envoy doesn't show it to: one without
//! `allow_on_headers_stop_iteration`.
//!
//! The same module runs in front of the filter as a [`BodyReader`]. The two agree in a filter state
//! of the request, which no client can set. The body travels in a shared queue, which wakes the
//! filter in any VM, and which no access log can show.
//!
//! ```text
//! reader                                     filter
//! head: passes it     ── state: offer ──>    head: holds it
//!                     <── state: ask ───
//! each part: holds it ── report: size ──>    counts it, and may refuse
//! end: passes it all  ── report: body ──>    claims, and resumes the request
//! ```

mod filter;
mod messages;
mod reader;

pub(super) use filter::ask_reader;
pub use messages::STATE;
pub(super) use messages::{Ask, BodyReport};
pub use reader::{BodyReader, ReaderHost};
