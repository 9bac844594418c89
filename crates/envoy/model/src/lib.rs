//! A model of Envoy. `validate` uses it to check files, and `protect` to change them.
//! It reports nothing itself.
//!
//! Most modules are typed views, which borrow a node of a file and know each field's name once. A
//! check asks a cluster for its addresses, and not a node for
//! `load_assignment.endpoints[].lb_endpoints[]`, so a misspelt name doesn't compile. On top of
//! them, [`paths`] says which requests a route takes, and [`meaning`] what a detached request
//! loses.

pub mod automaton;
pub mod envoy;
pub mod execution;
pub mod meaning;
pub mod paths;
pub mod rewrite;
