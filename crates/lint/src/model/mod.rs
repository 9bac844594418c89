//! What the rules know of the files.

pub mod lookup;
