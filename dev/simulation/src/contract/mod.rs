//! The store contract: the cases that every store must pass, and the operations that tests of
//! stores are written in.

pub mod callers;
pub mod operation;
pub mod suite;
