//! Typed views of Kubernetes resources, and an index to find them.
//!
//! A view is a `Copy` wrapper around a parsed resource that knows its field names. For a file with
//!
//! ```yaml
//! kind: Service
//! metadata: { name: pay, namespace: shop }
//! spec: { clusterIP: None }
//! ```
//!
//! `index.get::<Service>("pay", "shop")` returns a [`Service`] whose `is_headless()` is true. Each
//! view dereferences to [`Resource`], which has what all kinds share. A field that is missing, or
//! has another type, reads as absent.

mod index;
mod known_fields;
mod labels;
mod resource;
mod scaling;
mod service;
mod workload;

pub use self::index::{ById, Index};
pub use self::known_fields::KnownFields;
pub use self::labels::Labels;
pub(crate) use self::labels::{label_value, labels_conflict, parse_labels};
pub(super) use self::resource::{ISTIO_GATEWAY, is_time_limit, parse_duration, view};
pub use self::resource::{
    Id, Location, Resource, ResourceKind, is_same_id, may_be_same_namespace, resources,
};
pub use self::scaling::{Autoscaler, Scaling};
pub use self::service::{Service, ServicePort};
pub use self::workload::Workload;
