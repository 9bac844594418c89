//! Checks that the module is where the configuration says.

use std::path::Path;

use envoy_model::envoy::{ModuleLocation, ModuleSettings};
use envoy_yaml::{Filter, Group, Manifest, Set, Span};

use crate::codes::Code;
use crate::report::Report;

/// Where Envoy looks for a native module that is given by name.
const SEARCH_PATH: &str = "ENVOY_DYNAMIC_MODULES_SEARCH_PATH";

/// Reports each module whose file does not exist on this machine. That is only a note unless
/// `is_required`, because the path is often that of a container.
pub fn check(set: &Set, group: &Group, is_required: bool, report: &mut Report) {
    for instance in group.manifest.instances() {
        if instance.settings.is_null() {
            continue;
        }
        let Some((module, span)) = local_path(&group.manifest, instance) else {
            report.add_unchecked("remote or inline code");
            continue;
        };

        let file = set.files.get(group.holder(&instance.path, span));
        if file.and_then(|file| file.beside(&module)).is_some() {
            continue;
        }

        let at = (instance.path.as_str(), span);
        let message = format!("the module {module} does not exist here");
        if is_required {
            report.error(
                Code::ModulePath,
                at,
                message,
                "correct the path, or put the module there",
            );
        } else {
            report.note(
                Code::ModulePath,
                at,
                message,
                "where Envoy runs, --require-module makes this an error",
            );
            report.add_unchecked("whether Envoy finds the module");
        }
    }
}

/// The path of the module, and the line that gives it. A library's folder comes from `SEARCH_PATH`
/// in this process's environment. `None` for remote or inline code.
fn local_path(manifest: &Manifest, instance: &Filter) -> Option<(String, Span)> {
    let (location, span) = ModuleSettings::new(instance).location(manifest)?;
    let path = match location {
        ModuleLocation::File(path) => path.to_owned(),
        ModuleLocation::Library(name) => {
            let folder = std::env::var_os(SEARCH_PATH).unwrap_or_default();
            Path::new(&folder)
                .join(format!("lib{name}.so"))
                .display()
                .to_string()
        }
    };
    Some((path, span))
}
