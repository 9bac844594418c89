//! Matches requests to rules.
//!
//! Services read paths in different ways: many ignore case, decode escapes or drop parameters. So a
//! rule covers every spelling of its paths.

mod coverage;
#[cfg(test)]
pub(crate) mod fixture;
mod index;
mod matching;
#[cfg(test)]
mod tests;

pub(crate) use coverage::takes_detour;
pub use coverage::{Bypass, Coverage, RouteOverride, decide_coverage};

#[doc(hidden)]
pub use self::{
    coverage::{
        decide_with_headers, is_between_rules, misspelt_method, protocol_bypass, why_not_covered,
    },
    index::RuleIndex,
};
#[doc(hidden)]
pub use crate::http::protocol::is_safe;
