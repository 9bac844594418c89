//! Gives a running Envoy a change, through the files that it watches. Both kinds of `run` use it.
//!
//! The listeners never change, so no connection closes, and the next request on each gets the new
//! rules. `folder` holds the files, `swap` replaces them in order, and `counters` reads what Envoy
//! has made of each.

mod counters;
mod folder;
mod swap;

pub use self::counters::Counters;
pub use self::folder::PrivateFolder;
pub use self::swap::{Failure, Update, Versions, swap};
