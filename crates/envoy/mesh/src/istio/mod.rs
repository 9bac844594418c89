//! Typed views of Istio's resources, and which proxies they select.
//!
//! ```yaml
//! kind: WasmPlugin
//! metadata: { name: idempotency, namespace: shop }
//! spec:
//!   selector: { matchLabels: { app: pay } }
//!   match: [{ mode: SERVER }]
//! ```
//!
//! This resource is an [`Extension`], as a `TrafficExtension` or an `EnvoyFilter` would be. Its
//! [`Selection`] is what it says itself: the inbound listeners of the pods with `app: pay` in
//! `shop`. Its [`Proxies`] add what the other files show: that those pods belong to the Deployment
//! `pay`, and that their [`Proxy`] is a sidecar, not a gateway or a waypoint.

mod drain;
mod extension;
pub mod known_fields;
mod networking;
mod patch;
mod patch_content;
mod patched_proxy;
mod pod;
mod pod_settings;
mod proxies;
mod selection;
mod server;
mod site;
mod waypoint;

pub use self::extension::{
    EnvoyFilter, Extension, RequestAuthentication, TrafficExtension, WasmPlugin, network_type_span,
};
pub use self::networking::{
    DestinationRule, IstioGateway, VirtualMatch, VirtualRoute, VirtualService,
    parse_outbound_cluster, service_of_host,
};
pub use self::patch::{ConfigPatch, Context, Operation};
pub use self::patch_content::PatchContent;
pub use self::patched_proxy::{PatchedProxies, PatchedProxy};
pub use self::pod::NoSidecar;
pub use self::pod_settings::{PodSettings, UnreadableAnnotation};
pub use self::proxies::{Proxies, Proxy, gateway_name};
pub use self::selection::{Mode, Selection, reaches};
pub use self::server::Server;
pub use self::site::{Site, SiteKind, Unclear};
pub(crate) use self::waypoint::ingress_uses_waypoint;
pub use self::waypoint::{REFERENCED_SERVICES, USE_CANARY, WAYPOINT_FOR};
