//! How Envoy loads the module, as Wasm or as a native module.

use std::collections::BTreeMap;

use envoy_yaml::{Filter, Host, Manifest, Node, Span};

use super::{Field, members, text_with_span};

const VM: &str = "vm_config";
const ENVOY_VARIABLES: [&str; 2] = [VM, "environment_variables"];
const ISTIO_VARIABLES: [&str; 2] = ["vmConfig", "env"];
const VALUES: &str = "key_values";

/// Envoy's `PluginConfig` or `DynamicModuleFilter`, or what a resource of Istio or Envoy Gateway
/// has in its place.
#[derive(Debug, Clone, Copy)]
pub struct ModuleSettings<'m> {
    node: &'m Node,
    host: Host,
    is_native: bool,
}

/// Where a module is on Envoy's machine.
pub enum ModuleLocation<'m> {
    File(&'m str),
    /// The name of a native module, which Envoy looks for in its search path.
    Library(&'m str),
}

view! {
    /// The functions that Envoy lets a Wasm module call.
    Capabilities
}

impl<'m> ModuleSettings<'m> {
    pub const fn new(filter: &'m Filter) -> Self {
        Self {
            node: &filter.settings,
            host: filter.host,
            is_native: filter.is_native,
        }
    }

    /// The name and the line of each field that is written, known or not.
    pub fn written_fields(self) -> impl Iterator<Item = (&'m str, Span)> {
        self.node
            .members()
            .iter()
            .map(|(name, value)| (name.as_str(), value.span()))
    }

    pub fn name(self) -> Option<&'m str> {
        self.node.text_field("name")
    }

    pub fn vm_id(self) -> Option<&'m str> {
        self.node.at(&[VM, "vm_id"])?.text()
    }

    pub fn root_id(self) -> Option<&'m str> {
        self.node.text_field(match self.host {
            Host::None | Host::Envoy => "root_id",
            Host::Istio => "pluginName",
            Host::EnvoyGateway => "rootID",
        })
    }

    /// The name of the filter within a native module.
    pub fn native_filter_name(self) -> Option<&'m str> {
        self.node.text_field("filter_name")
    }

    /// What a native module's metrics begin with, if it is not Envoy's default.
    pub fn native_metrics_namespace(self) -> Option<&'m str> {
        self.native()?.text_field("metrics_namespace")
    }

    /// The line of an Istio phase that puts the filter in front of authentication or authorization.
    pub fn phase_before_auth(self) -> Option<Span> {
        let (phase, span) = text_with_span(self.node.get("phase")?)?;
        (self.host == Host::Istio && matches!(phase, "AUTHN" | "AUTHZ")).then_some(span)
    }

    /// Whether the module may hold back the headers of a request until its body has arrived.
    pub fn allows_stop_iteration(self) -> Field<bool> {
        Field::new(self.node, &["allow_on_headers_stop_iteration"]).flag()
    }

    /// What happens when the VM fails, such as `FAIL_RELOAD`. The deprecated flag `fail_open` wins.
    pub fn failure_policy(self) -> Field<Option<&'m str>> {
        let fail_open = Field::new(self.node, &["fail_open"]).flag();
        if fail_open.value {
            return fail_open.map(|_| Some("FAIL_OPEN"));
        }

        let name = if self.host == Host::Istio {
            "failStrategy"
        } else {
            "failure_policy"
        };
        Field::new(self.node, &[name]).read(Node::text)
    }

    /// The functions that the module may call; `None` if it is unrestricted, as with an empty list.
    pub fn allowed_capabilities(self) -> Option<Capabilities<'m>> {
        const RESTRICTION: &str = "capability_restriction_config";
        let restriction = self
            .node
            .at(&[VM, RESTRICTION])
            .or_else(|| self.node.get(RESTRICTION))?;

        restriction
            .get("allowed_capabilities")
            .filter(|allowed| !allowed.members().is_empty())
            .map(Capabilities)
    }

    /// The path of the setting that lists the VM's environment variables.
    pub const fn variables_path(self) -> &'static [&'static str] {
        match self.host {
            Host::None | Host::Envoy => &ENVOY_VARIABLES,
            Host::Istio => &ISTIO_VARIABLES,
            Host::EnvoyGateway => &["env"],
        }
    }

    /// The names of the VM's environment variables, wherever their values come from.
    pub fn variable_names(self) -> Field<Vec<&'m str>> {
        Field::new(self.node, self.variables_path())
            .map(|variables| variables.map(names_of_variables).unwrap_or_default())
    }

    /// Collects the VM's environment variables whose values are written in the file.
    pub fn variable_values(self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();

        for (name, value) in members(self.envoy_values()) {
            if let Some(value) = value.text() {
                values.insert(name.clone(), value.to_owned());
            }
        }

        for variable in self.node.list_at(&ISTIO_VARIABLES) {
            if let Some(name) = variable.text_field("name")
                && let Some(value) = variable.text_field("value")
            {
                values.insert(name.to_owned(), value.to_owned());
            }
        }

        values
    }

    /// The line of a variable's value, if the file has it rather than Envoy's own environment.
    pub fn inline_variable_span(self, name: &str) -> Option<Span> {
        let istio = self.node.list_at(&ISTIO_VARIABLES).iter().find(|variable| {
            variable.text_field("name") == Some(name)
                && variable.text_field("valueFrom") != Some("HOST")
        });

        let variable = istio.or_else(|| self.envoy_values()?.get(name))?;
        Some(variable.span_at(&["value"]))
    }

    fn envoy_values(self) -> Option<&'m Node> {
        self.node.at(&ENVOY_VARIABLES)?.get(VALUES)
    }

    /// Finds the module's file or library name, and the line that gives it; `None` for code that is
    /// remote or inline.
    pub fn location(self, manifest: &'m Manifest) -> Option<(ModuleLocation<'m>, Span)> {
        if let Some(file) = self.local_file(manifest) {
            return Some((ModuleLocation::File(file.text()?), file.span()));
        }
        if let Some((url, span)) = self.node.get("url").and_then(text_with_span) {
            return Some((ModuleLocation::File(url.strip_prefix("file://")?), span));
        }

        let native = self.native()?;
        if native.get("module").is_some() {
            return None;
        }

        let name = native.get("name")?;
        Some((ModuleLocation::Library(name.text()?), name.span()))
    }

    /// The setting that has the path of the module's file.
    fn local_file(self, manifest: &'m Manifest) -> Option<&'m Node> {
        if let Some(file) = self.node.at(&[VM, "code", "local", "filename"]) {
            return Some(file);
        }
        if let Some(native) = self.native()
            && let Some(file) = native.at(&["module", "local", "filename"])
        {
            return Some(file);
        }
        if !self.is_native {
            return None;
        }

        let (_, module) = self.gateway_modules(manifest).next()?;
        module.at(&["source", "local", "path"])
    }

    /// The line of a native module's remote source, unless Envoy refuses the configuration while it
    /// lacks the module.
    pub fn unguarded_download(self) -> Option<Span> {
        let native = self
            .native()
            .filter(|native| !native.flag("nack_on_cache_miss"))?;
        native.at(&["module", "remote"]).map(Node::span)
    }

    /// The path of each `EnvoyProxy` that downloads this native module, and the line of the source.
    pub fn gateway_downloads(
        self,
        manifest: &'m Manifest,
    ) -> impl Iterator<Item = (&'m str, Span)> {
        let modules = self.gateway_modules(manifest);
        modules.filter_map(|(path, module)| Some((path, module.at(&["source", "remote"])?.span())))
    }

    /// Finds the entries of `dynamicModules` with this module's name, each with the path of its
    /// `EnvoyProxy`. Envoy Gateway's policy only names a native module; these entries say where it
    /// is.
    fn gateway_modules(self, manifest: &'m Manifest) -> impl Iterator<Item = (&'m str, &'m Node)> {
        manifest
            .resources_by_kind("EnvoyProxy")
            .flat_map(move |proxy| {
                let modules = proxy.node.list_at(&["spec", "dynamicModules"]).iter();
                modules
                    .filter(move |module| module.text_field("name") == self.name())
                    .map(|module| (proxy.path.as_str(), module))
            })
    }

    /// The `dynamic_module_config` of a native module in Envoy's own form.
    fn native(self) -> Option<&'m Node> {
        self.node.get("dynamic_module_config")
    }
}

impl Capabilities<'_> {
    pub fn contains(self, function: &str) -> bool {
        self.0.get(function).is_some()
    }
}

/// The names in a setting with environment variables, in the form of Envoy, Envoy Gateway or Istio.
fn names_of_variables(variables: &Node) -> Vec<&str> {
    let mut names = Vec::new();

    for list in ["host_env_keys", "hostKeys"] {
        names.extend(variables.list(list).iter().filter_map(Node::text));
    }
    for (name, _) in members(variables.get(VALUES)) {
        names.push(name.as_str());
    }
    for variable in variables.items() {
        names.extend(variable.text_field("name"));
    }

    names
}
