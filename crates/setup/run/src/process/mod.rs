//! Envoy as a process of this machine: its command line, its signals, its ports and its end.

mod activity;
pub mod arguments;
mod child;
pub mod envoy;
pub mod network;
mod signals;
mod validation;

pub use self::activity::Activity;
pub use self::child::{Child, reap_orphans};
pub use self::network::raise_open_file_limit;
pub use self::signals::Signals;
pub use self::validation::Unvalidated;
