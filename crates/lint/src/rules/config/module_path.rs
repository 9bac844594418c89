//! Checks that the module is where the configuration says.

use std::path::Path;

use idempotency_manifest::{Filter, Group, Manifest, Node, Set, Span};

use crate::codes::Code;
use crate::report::Report;

/// Where Envoy looks for a native module that is given by name.
const SEARCH_PATH: &str = "ENVOY_DYNAMIC_MODULES_SEARCH_PATH";

/// A missing module is only a note unless `is_required`, because the path is often that of a container.
pub fn check(set: &Set, group: &Group, is_required: bool, report: &mut Report) {
    for instance in group.manifest.instances().filter(|instance| !instance.settings.is_null()) {
        let Some((module, span)) = local_path(&group.manifest, instance) else {
            report.unchecked("remote or inline code");
            continue;
        };
        if set.files.get(group.holder(&instance.path, span)).and_then(|file| file.beside(&module)).is_some() {
            continue;
        }
        let (at, message) =
            ((instance.path.as_str(), span), format!("the module {module} does not exist here"));
        if is_required {
            report.error(Code::ModulePath, at, message, "correct the path, or put the module there");
        } else {
            report.note(
                Code::ModulePath,
                at,
                message,
                "where Envoy runs, --require-module makes this an error",
            );
            report.unchecked("whether Envoy finds the module");
        }
    }
}

/// The path of the module, and the line that gives it.
fn local_path(manifest: &Manifest, instance: &Filter) -> Option<(String, Span)> {
    let settings = &instance.settings;
    let of_gateway = || {
        let proxies = manifest.of_kind("EnvoyProxy").filter(|_| instance.is_native);
        let mut modules = proxies.flat_map(|proxy| proxy.node.list_at(&["spec", "dynamicModules"]));
        let module = modules.find(|module| module.text_of("name") == settings.text_of("name"))?;
        module.at(&["source", "local", "path"])
    };
    let file = settings
        .at(&["vm_config", "code", "local", "filename"])
        .or_else(|| settings.at(&["dynamic_module_config", "module", "local", "filename"]))
        .or_else(of_gateway);
    let read = |node: &Node| Some((node.text()?.to_owned(), node.span()));
    if let Some(file) = file {
        return read(file);
    }
    if let Some((url, span)) = settings.get("url").and_then(read) {
        return Some((url.strip_prefix("file://")?.to_owned(), span));
    }
    let native = settings.get("dynamic_module_config").filter(|native| native.get("module").is_none())?;
    let (name, span) = read(native.get("name")?)?;
    let folder = std::env::var_os(SEARCH_PATH).unwrap_or_default();
    Some((Path::new(&folder).join(format!("lib{name}.so")).display().to_string(), span))
}
