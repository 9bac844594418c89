//! The files of `envoy/envoy-gateway/`.

use askama::Template;

use super::plugins::{self, MeshPlugin, MeshStore};
use crate::blocks::Platform;

/// The resources for the Wasm module.
#[derive(Template)]
#[template(path = "shipped/envoy-gateway/wasm.yaml", escape = "none")]
pub struct Wasm {
    about: &'static str,
    plugin: MeshPlugin,
}

/// The resources for the native module.
#[derive(Template)]
#[template(path = "shipped/envoy-gateway/native.yaml", escape = "none")]
pub struct Native {
    plugin: MeshPlugin,
}

pub fn embedded() -> Wasm {
    Wasm {
        about: about!("envoy-gateway"),
        plugin: plugin(MeshStore::Embedded),
    }
}

pub fn redis() -> Wasm {
    let link = Box::new(plugins::mesh_link(Platform::EnvoyGateway));
    Wasm {
        about: about!("envoy-gateway-redis"),
        plugin: plugin(MeshStore::Link(link)),
    }
}

pub fn backends() -> Wasm {
    Wasm {
        about: about!("envoy-gateway-backends"),
        plugin: plugin(MeshStore::Webdis),
    }
}

pub const fn native() -> Native {
    Native {
        plugin: plugin(MeshStore::Url),
    }
}

const fn plugin(store: MeshStore) -> MeshPlugin {
    MeshPlugin {
        store,
        names_hosts: false,
    }
}
