//! Sets of requests, and which route or rule takes them.
//!
//! Does the route `prefix: /pay` take requests of a rule for `/payments/[0-9]+`? Each has a
//! [`path_set::PathSet`]. Their outlines, `/pay…` and `/payments/…/`, meet in a [`trie::Trie`],
//! so the two are worth comparing. A sample such as `/payments/0` is in both sets, so the
//! [`overlap::Overlap`] is certain. Where samples don't decide, [`search`] runs the two
//! [automata](crate::automaton) together. [`route_table`] asks this for each route of a table, and
//! [`combinations`] compares many rules at once.

pub mod cluster_choice;
pub mod combinations;
pub mod first_match;
pub mod keyed;
pub(crate) mod outline;
pub mod overlap;
pub mod path_set;
pub mod route_index;
pub mod route_match;
pub mod route_table;
pub mod router;
pub mod search;
pub mod trie;
