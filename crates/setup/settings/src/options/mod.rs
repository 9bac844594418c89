//! The options of `run`. Each is declared once, in the file of its group: see [`declare`].

mod codec;
mod declare;
mod handling;
mod proxy;
mod store;

pub use self::codec::RebasePath;
pub use self::handling::Handling;
pub use self::proxy::{LISTEN, Peers, ProxyOptions};
pub use self::store::{StoreArgs, StoreOptions, for_envoy, for_reading, parse_limit};

/// Where an option was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionSource {
    Flag,
    Variable,
    File,
}

/// The options on the command line and in the environment.
#[derive(Debug, Clone, Default)]
pub struct Given {
    pub proxy: ProxyOptions,
    pub store: StoreArgs,
    pub handling: Handling,
}

/// For a subcommand that has only the options of the store.
impl From<&StoreArgs> for Given {
    fn from(store: &StoreArgs) -> Self {
        Self {
            store: store.clone(),
            ..Self::default()
        }
    }
}
