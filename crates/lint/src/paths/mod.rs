//! Sets of requests, and which route or rule takes them.

pub mod automaton;
pub mod outline;
pub mod overlap;
pub mod path_set;
pub mod route_match;
pub mod route_table;
pub mod search;
pub mod trie;
