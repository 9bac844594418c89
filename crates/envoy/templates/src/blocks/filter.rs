//! The idempotency filter in its two builds, and the HTTP filters around it.

use std::fmt::{self, Display};

use askama::Template;
use idempotency::config::Config;

use super::scalar::Scalar;
use super::skipping::Skipping;

/// An item of `http_filters`, without its dash.
#[derive(Template)]
#[template(path = "blocks/filter/any.yaml", escape = "none")]
pub enum HttpFilter {
    Idempotency(Filter),
    Skipping(Skipping<Filter>),
    /// The idempotency filter from a [`FilterFile`], for `envoy/ecds.yaml`.
    EcdsExample,
    /// A second instance of the module, right in front of the filter, that reads the request body
    /// for it (`body_from: reader`).
    BodyReader(Vm),
    /// The Lua filter right behind the Wasm module, without which it can't replay a gRPC call.
    GrpcLua,
    /// Makes Envoy choose the route anew, for routes that name a rule.
    ChooseRoute,
}

/// The idempotency filter.
pub enum Filter {
    Wasm(WasmFilter),
    Native(NativeFilter),
}

impl Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wasm(filter) => filter.fmt(f),
            Self::Native(filter) => filter.fmt(f),
        }
    }
}

#[derive(Template)]
#[template(path = "blocks/filter/wasm.yaml", escape = "none")]
pub struct WasmFilter {
    pub vm: Vm,
    /// Whether Envoy allows the module only its [`capabilities`].
    pub is_restricted: bool,
    pub plugin: Plugin,
}

impl WasmFilter {
    pub const fn new(vm: Vm, plugin: Plugin) -> Self {
        Self {
            vm,
            is_restricted: false,
            plugin,
        }
    }
}

/// What the Wasm VM of the filter and of the body reader starts with.
#[derive(Clone, Template)]
#[template(path = "blocks/filter/vm.yaml", escape = "none")]
pub struct Vm {
    pub code: Code,
    /// The names of Envoy's environment variables that the module may read.
    pub environment: Vec<String>,
}

impl Vm {
    pub const fn new(code: Code) -> Self {
        Self {
            code,
            environment: Vec::new(),
        }
    }

    /// The module in this file, with the environment variables that the configuration names.
    pub fn from_config(module: Scalar, config: &Config) -> Self {
        let environment = config
            .environment_variables()
            .into_iter()
            .map(str::to_owned)
            .collect();
        Self {
            code: Code::File(module),
            environment,
        }
    }
}

impl Default for Vm {
    /// The module that `make build` writes.
    fn default() -> Self {
        Self::new(Code::File(Scalar::plain("dist/idempotency.wasm")))
    }
}

/// Where Envoy gets the Wasm module.
#[derive(Clone)]
pub enum Code {
    File(Scalar),
    /// From the server of `Bootstrap::has_module_server`.
    Http,
    IstioImage,
}

#[derive(Template)]
#[template(path = "blocks/filter/native.yaml", escape = "none")]
pub struct NativeFilter {
    pub module: NativeModule,
    pub plugin: Plugin,
}

/// Where Envoy finds the native module.
pub enum NativeModule {
    SearchPath,
    File(Scalar),
    InPod,
}

/// A plugin configuration.
pub struct Plugin {
    json: String,
    /// The comment below it.
    notes: Option<String>,
}

impl Plugin {
    pub fn new(json: &str) -> Self {
        // The YAML around it has no carriage returns.
        let lines: Vec<&str> = json.trim_end().lines().collect();
        Self {
            json: lines.join("\n"),
            notes: None,
        }
    }

    pub(crate) fn with_notes(self, notes: &str) -> Self {
        Self {
            notes: Some(notes.trim_end().to_owned()),
            ..self
        }
    }
}

/// A file from which Envoy reads the filter (ECDS).
#[derive(Template)]
#[template(path = "blocks/filter/file.yaml", escape = "none")]
pub struct FilterFile {
    pub filter: WasmFilter,
}

/// Lists the host functions that the module needs where Envoy restricts them. They are read from
/// the YAML template, so that there is only one list.
pub fn capabilities() -> impl Iterator<Item = &'static str> {
    let restriction = include_str!("../../templates/blocks/filter/capabilities.yaml");
    let (_, listed) = restriction
        .split_once("allowed_capabilities: {")
        .unwrap_or_default();
    listed
        .split(": {}")
        .filter_map(|entry| entry.split_whitespace().last())
        .filter(|name| name.contains('_'))
}

/// The text of [`HttpFilter::GrpcLua`].
#[must_use]
pub fn lua_filter() -> String {
    HttpFilter::GrpcLua.to_string()
}

/// The script of that filter.
#[must_use]
pub fn lua_source() -> &'static str {
    include_str!("../../templates/blocks/filter/grpc.lua").trim_end()
}
