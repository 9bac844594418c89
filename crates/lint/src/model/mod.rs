//! Typed views of the files, which know each field's name once.
//!
//! A view borrows a node of the located tree. A rule asks a cluster for its addresses, and not a node for
//! `load_assignment.endpoints[].lb_endpoints[]`, so a misspelt name in a rule doesn't compile.

pub mod envoy;
pub mod execution;
pub mod gateway;
pub mod istio;
pub mod kubernetes;
pub mod reach;
pub mod rewrite;
