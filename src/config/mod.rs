//! The typed, validated plugin configuration.
//!
//! [`load()`] parses JSON into a [`Config`], or reports all errors at once. `settings` defines
//! every setting for the loader, the JSON Schema and `docs/reference/settings.md`. `check`
//! validates combinations of settings. This module does not depend on the host.

#[macro_use]
mod reader;
mod capacity;
mod check;
mod checked;
mod control;
mod cors;
mod event_streams;
mod execute_if;
mod fingerprint;
mod grpc;
mod key_source;
mod labels;
mod load;
mod matcher;
mod moment;
mod queries;
mod refusals;
mod regex_set;
mod scope;
mod settings;
mod spellings;
mod statuses;
mod template;
mod warnings;

pub use checked::{
    Config, EncryptionConfig, Execution, GatewayConfig, RedisConfig, Rule, ServerConfig,
    ServiceConfig, SharedDataConfig, StoreConfig,
};
pub use control::{Control, NotProcessed};
pub use cors::Cors;
pub use event_streams::EventStreams;
pub use execute_if::{Alternative, Condition};
pub use fingerprint::{AuthorityPart, BodyPart, FingerprintSpec};
pub use grpc::GrpcCalls;
pub use key_source::{KeyPart, KeySource};
pub use labels::{LabelValue, LabelWord, Labels};
pub use load::{is_body_reader, load};
pub use matcher::{HostPattern, Matcher, PathMatcher};
pub use reader::problem::{ConfigError, ConfigErrorKind, ConfigErrors};
pub use refusals::{RefusalFormat, Refusals, Statuses};
pub use scope::{CertificateField, Scope, ScopePart};
pub use settings::{
    BodyFrom, Commit, Dialect, InFlight, KeyFormat, KeyPolicy, KeySyntax, Limits, MarkKeys,
    MissingKey, Mode, OnAbandoned, OnFailure, OnStoreError, RecordFormat, SealKey, Unprotectable,
    WhenFull,
};
pub use statuses::{StatusMeaning, StatusRules};
pub use template::{RefusalValues, is_placeholder};

// These are public only for the command, the native module and the tests.
#[doc(hidden)]
pub use self::{
    capacity::MIN_BYTES_PER_RECORD,
    check::{
        MIN_EXECUTION_BYTES, QUEUED_TIMEOUTS, longest_store_timeout, sql_store_timeout,
        store_queue_time,
    },
    load::load_with_warnings,
    reader::field::{REMOVED_REDIS_SETTINGS, camel_case},
    reader::problem::ConfigWarning,
    reader::quantity::{
        duration_pattern, parse_any_duration, parse_duration, parse_size, size_pattern,
    },
    reader::text::in_any_case,
    reader::value::{Members, Setting, ValueKind, shown},
    refusals::{REFUSAL_KINDS, RefusalClass},
    regex_set::RegexSet,
    settings::{DEFAULT_KEY_PREFIX, QUOTA_BYTES, QUOTA_RECORDS, SQL_STORE_TIMEOUT, settings},
};
#[doc(hidden)]
pub use crate::http::protocol::SAFE_METHODS;

pub(crate) use reader::{json, protobuf::metadata_value};
pub(crate) use regex_set::Matches;
pub(crate) use warnings::store_name;
