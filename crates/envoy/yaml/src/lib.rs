//! Reads the files of Envoy, Kubernetes and the filter into trees that know their lines, and finds
//! the filter in them.
//!
//! Every subcommand reads its files here, so each accepts a bare plugin configuration, a file of
//! Envoy or the resources of a mesh. Take `filter.yaml`:
//!
//! ```yaml
//! kind: WasmPlugin
//! metadata: { name: idempotency }
//! spec:
//!   pluginConfig:
//!     store: { shared_data: {} }
//!     rules: [{ name: pay, scope: shared }]
//! ```
//!
//! - Its bytes are a [`File`], and its one document is a tree of [`Node`]s. Each node has a
//!   [`Span`]: that of `store` is line 5 of this file. A [`NodeAtPath`] is a node with the path by
//!   which messages name it, such as `spec`.
//! - Its [`Manifest`] lists the parts that matter to the filter: listeners, [`Chain`]s of HTTP
//!   filters, routes, clusters, Kubernetes resources, and the instances of the module.
//! - Here that is one resource and one [`Filter`], whose [`Host`] is Istio. Its [`Plugin`] is
//!   `pluginConfig` as the JSON that the filter gets, and leads from a message of the filter's
//!   loader back to a line.
//! - With a `routes.yaml` that has a `VirtualService`, it forms a [`Set`] of two files. Kubernetes
//!   resources are applied together, so they share one [`Group`] and one manifest. A bootstrap of
//!   Envoy would have its own group, with the xDS files that it refers to.
//!
//! [`Set::read`] reads files and folders for a check. [`load()`] returns the one valid
//! configuration of a file, and [`edit`] changes the text of one.

mod alternatives;
mod documents;
mod dump;
pub mod edit;
mod error;
mod field_types;
mod file;
mod filter;
mod find;
mod folder;
mod keys;
mod kind;
pub mod limits;
mod load;
mod mesh;
mod node;
mod parse;
mod placed;
mod places;
mod plugin;
mod proto;
mod reading;
mod set;
mod span;
mod spelling;
pub mod split;
mod syntax;
mod template;
mod unreadable;
mod unrelated;
mod written;
mod yaml;

pub use documents::XdsFile;
pub use error::InputError;
pub use field_types::{ENVOY_FIELDS, FieldRow, FieldType};
pub use file::{File, Lookup, is_same_place};
pub use filter::{Filter, Host};
pub use find::{Chain, Manifest};
pub use idempotency_transport::text::decode_lossy;
pub use keys::Keys;
pub use kind::FileKind;
pub use load::{Loaded, load, load_deployed, plain_json};
pub use mesh::{backend_prefix, filter_name, namespace, operations};
pub use node::{Node, spells_field};
pub use parse::is_json;
pub use placed::NodeAtPath;
pub use plugin::Plugin;
pub use set::{Group, Referred, Set};
pub use span::Span;
pub use spelling::nearest_name;
pub use template::{has_variable, may_have_variable};
pub use unreadable::{Cause, Unreadable};

/// The key under `filter_metadata` of [`Cluster::protect_notes`].
pub const PROTECT_NOTES: &str = "idempotency.protect";
