//! Typed views of the Gateway API, which both meshes implement, and of Envoy Gateway's own
//! resources.
//!
//! ```text
//! GatewayClass eg  <-  Gateway shop, listener https  <-  HTTPRoute pay, rule charge
//!      |                    |                                |
//!  EnvoyProxy           EnvoyProxy                 EnvoyExtensionPolicy idempotency
//! ```
//!
//! Here the Gateway is the route's parent, and the route is the policy's target. The policy's
//! [`Attachment`] has its targets and their Gateways. A `SecurityPolicy` on the Gateway would be a
//! wider [`Neighbour`]. The two `EnvoyProxy` resources make up the Gateway's [`ProxySettings`].
//! Where the files don't prove such a relation, it comes with the reason.

mod attachment;
mod backend;
mod envoy_proxy;
mod gateways;
pub mod known_fields;
mod listener;
mod patch_policy;
mod policy;
mod proxy_settings;
mod route;
mod target;

pub use self::attachment::{Attachment, Level, Neighbour};
pub use self::backend::{Backend, backend_service};
pub use self::envoy_proxy::EnvoyProxy;
pub use self::gateways::{Gateway, GatewayClass};
pub use self::listener::Listener;
pub(crate) use self::listener::{effective_hostnames, hosts_overlap};
pub use self::patch_policy::{EnvoyPatchPolicy, JsonPatch};
pub use self::policy::{
    BackendTrafficPolicy, ClientTrafficPolicy, EnvoyExtensionPolicy, ExtensionList, Gate, Policy,
    Retry, SecurityPolicy,
};
pub use self::proxy_settings::{Merging, ProxySettings};
pub(super) use self::route::is_path_only;
pub use self::route::{GrpcRoute, HttpRoute, PathType, Route, RouteRule, RuleMatch};
pub use self::target::Target;
