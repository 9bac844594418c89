//! The files of `envoy/istio/`.

use askama::Template;

use super::plugins::{self, JsonStore, MeshPlugin, MeshStore};
use crate::blocks::{Code, Filter, Link, NativeFilter, NativeModule, Platform, Vm, WasmFilter};

/// An `EnvoyFilter`, and the `VirtualService` that goes with it.
#[derive(Template)]
#[template(path = "shipped/istio/envoy-filter.yaml", escape = "none")]
pub struct EnvoyFilter {
    about: &'static str,
    filter: Filter,
    link: Option<Link>,
}

pub fn embedded() -> EnvoyFilter {
    EnvoyFilter {
        about: about!("istio"),
        filter: wasm(JsonStore::EMBEDDED),
        link: None,
    }
}

pub fn redis() -> EnvoyFilter {
    let link = plugins::mesh_link(Platform::Istio);
    let filter = wasm(JsonStore::Link(link.name.clone()));
    EnvoyFilter {
        about: about!("istio-redis"),
        filter,
        link: Some(link),
    }
}

pub fn native() -> EnvoyFilter {
    let filter = NativeFilter {
        module: NativeModule::InPod,
        plugin: plugins::istio(JsonStore::Url),
    };
    EnvoyFilter {
        about: about!("istio-native"),
        filter: Filter::Native(filter),
        link: None,
    }
}

fn wasm(store: JsonStore) -> Filter {
    Filter::Wasm(WasmFilter::new(
        Vm::new(Code::IstioImage),
        plugins::istio(store),
    ))
}

/// Two resources of one kind: the filter and its body reader.
#[derive(Template)]
#[template(path = "shipped/istio/plugins.yaml", escape = "none")]
pub struct Plugins {
    about: &'static str,
    kind: PluginResource,
    filter: Module,
    reader: Module,
}

#[derive(Clone, Copy)]
enum PluginResource {
    WasmPlugin,
    TrafficExtension,
}

#[derive(Template)]
#[template(path = "shipped/istio/module.yaml", escape = "none")]
enum Module {
    Filter(MeshPlugin),
    Reader,
}

pub fn wasm_plugins() -> Plugins {
    Plugins::new(about!("istio-plugin"), PluginResource::WasmPlugin)
}

pub fn traffic_extensions() -> Plugins {
    Plugins::new(about!("istio-extension"), PluginResource::TrafficExtension)
}

impl Plugins {
    const fn new(about: &'static str, kind: PluginResource) -> Self {
        let filter = Module::Filter(MeshPlugin {
            store: MeshStore::Embedded,
            names_hosts: true,
        });
        Self {
            about,
            kind,
            filter,
            reader: Module::Reader,
        }
    }
}

impl PluginResource {
    const fn name(self) -> &'static str {
        match self {
            Self::WasmPlugin => "WasmPlugin",
            Self::TrafficExtension => "TrafficExtension",
        }
    }

    const fn default_phase(self) -> &'static str {
        match self {
            Self::WasmPlugin => "UNSPECIFIED_PHASE",
            Self::TrafficExtension => "UNSPECIFIED",
        }
    }
}
