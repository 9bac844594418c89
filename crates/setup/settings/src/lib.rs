//! Turns the flags, the environment and the file of the `idempotency` command into one value,
//! [`Settings`].
//!
//! For `run --config idempotency.yaml --redis redis://127.0.0.1`:
//!
//! 1. `options/` declares each option once: its flag, its help, and its form under `run` in a file.
//! 2. [`ConfigFile`] reads the file: its rules, and its field `run`.
//! 3. [`Settings::resolve`] lets flags and variables override that field, and `store/` decides
//!    which [`Store`] is meant.
//! 4. `completion/` adds to the rules what the command provides, such as that store.
//!
//! A file for the user's own Envoy has the field `envoy` in place of `run`: see [`EnvoySection`].
//!
//! The crate prints nothing and asks no server.

#![forbid(unsafe_code)]

mod address;
mod completion;
mod credentials;
mod envoy_section;
mod file;
mod invalid_option;
mod options;
mod proxy;
mod reader;
mod resolved;
mod store;
mod values;
mod write;

pub use self::address::{EMBEDDED, envoy_address};
pub use self::completion::{Completed, SERVICE_TOKEN, metadata_key};
pub use self::credentials::{check_pair, read_key_set};
pub use self::envoy_section::{EnvoySection, SeenByEnvoy, StoreSettings};
pub use self::file::{ConfigFile, RunSection};
pub use self::invalid_option::InvalidOption;
pub use self::options::{
    Given, Handling, LISTEN, OptionSource, ProxyOptions, StoreArgs, StoreOptions, for_envoy,
    for_reading,
};
pub use self::proxy::{Proxy, Tokens};
pub use self::resolved::Settings;
pub use self::store::{Client, Database, RedisLogin, RedisStore, Store};
pub use self::values::{InvalidValue, parse_duration, parse_duration_or_zero, parse_local};
pub use self::write::DEFAULT_FILE;
