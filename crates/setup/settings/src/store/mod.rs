//! The store that the options select.

mod choice;
mod envoy;
mod redis;

use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_yaml::InputError;
use idempotency_records::session::OptionNames;
use idempotency_records::store::Store as Records;
use idempotency_sql_store::Location;

pub use self::choice::{Client, FileOptions};
pub use self::envoy::RedisLogin;
pub use self::redis::RedisStore;
use crate::invalid_option::usage;

#[derive(Clone, Default)]
pub enum Store {
    /// No option names one, so the plugin configuration says where the records are, or they are in
    /// Envoy's memory.
    #[default]
    Unnamed,
    Redis(Box<RedisStore>),
    Database(Database),
}

/// An SQLite file, or PostgreSQL.
#[derive(Clone)]
pub struct Database {
    pub location: Location,
    /// The size beyond which no new key is claimed.
    pub size_limit: Option<u64>,
    named_by: &'static str,
}

impl Store {
    /// The flag, the variable or the setting that has its address.
    pub fn named_by(&self) -> Option<&'static str> {
        match self {
            Self::Unnamed => None,
            Self::Redis(redis) => Some(redis.named_by),
            Self::Database(database) => Some(database.named_by),
        }
    }

    /// Lets messages name the settings of the section `envoy`, for a command without the flags.
    #[must_use]
    pub fn without_flags(mut self) -> Self {
        match &mut self {
            Self::Redis(redis) => redis.names = OptionNames::SECTION_ENVOY,
            Self::Database(Database {
                location: Location::Postgres(server),
                ..
            }) => server.password_option = "envoy.store_password_file",
            Self::Database(_) | Self::Unnamed => {}
        }
        self
    }

    pub const fn is_named(&self) -> bool {
        !matches!(self, Self::Unnamed)
    }

    /// Whether both name the same address, however it is spelled. `false` doesn't prove that the
    /// records differ: two addresses may lead to one server.
    pub fn has_address_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Unnamed, Self::Unnamed) => true,
            (Self::Redis(left), Self::Redis(right)) => left.identity() == right.identity(),
            (Self::Database(left), Self::Database(right)) => {
                is_same_location(&left.location, &right.location)
            }
            (Self::Unnamed | Self::Redis(_) | Self::Database(_), _) => false,
        }
    }

    /// A text that is the same for all spellings of the store's address, and has no password. A
    /// released store service answers with its digest, so it must not change.
    pub fn identity(&self) -> String {
        match self {
            Self::Unnamed => String::new(),
            Self::Redis(redis) => redis.identity(),
            Self::Database(database) => match &database.location {
                Location::File(path) => resolved(path).display().to_string(),
                Location::Postgres(server) => server.table_identity(),
            },
        }
    }

    /// Checks the files for TLS. It needs no password.
    pub fn check_files(&self) -> Result<(), InputError> {
        match self {
            Self::Redis(redis) => redis.check_files_for_envoy(),
            Self::Database(Database {
                location: Location::Postgres(server),
                ..
            }) => server
                .check_files()
                .map_err(|error| usage(format!("--store: {error}"))),
            Self::Database(_) | Self::Unnamed => Ok(()),
        }
    }

    /// The way to the records, for the command's own client. It reads the password.
    pub fn records(&self, timeout: Duration) -> Result<Option<Records>, InputError> {
        Ok(match self {
            Self::Unnamed => None,
            Self::Redis(redis) => Some(Records::Redis(Box::new(redis.session(timeout)?))),
            Self::Database(database) => Some(Records::Database {
                location: database.location.clone(),
                timeout,
            }),
        })
    }
}

fn is_same_location(left: &Location, right: &Location) -> bool {
    match (left, right) {
        (Location::File(left), Location::File(right)) => resolved(left) == resolved(right),
        (Location::Postgres(left), Location::Postgres(right)) => {
            left.table_identity() == right.table_identity()
        }
        (Location::File(_) | Location::Postgres(_), _) => false,
    }
}

/// The path without `..` and links in its folder, if that exists. The file need not.
fn resolved(path: &Path) -> PathBuf {
    let in_real_folder = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    in_real_folder().unwrap_or_else(|| path.to_owned())
}
