//! Keeps one caller from using up what all share.

pub mod budget;
pub mod demand;
pub mod fill;
pub mod share;
pub mod usage;
