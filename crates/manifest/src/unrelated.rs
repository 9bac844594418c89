//! Tells the files of a folder that concern the filter from all others, such as `package.json`.

use std::path::Path;

use crate::documents::is_bootstrap;
use crate::file::{Content, File, PLUGIN_MEMBERS, strip_bom};
use crate::find::Manifest;
use crate::node::Node;
use crate::plugin::{Plugin, is_ours};

const UNRELATED: &str = "neither a configuration of the filter or Envoy, nor a Kubernetes resource";

/// Why a file that the user did not name is not checked. `content` is `None` if it can't be parsed.
pub fn reason(file: &File, content: Option<&Content>) -> Option<&'static str> {
    let text = String::from_utf8_lossy(&file.bytes).replace('\0', "");
    let name = Path::new(&file.name)
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy();
    let is_values = name.split(['.', '-', '_']).any(|word| word == "values");
    let is_template = text.lines().any(|line| {
        line.split_once("{{")
            .is_some_and(|(before, _)| !before.contains(['"', '\'', '#']))
    });
    match content {
        Some(Content::Documents(documents)) => {
            let is_kustomization =
                |document: &Node| document.text_field("kind") == Some("Kustomization");
            if name == "kustomization" && documents.own.iter().all(is_kustomization) {
                return Some(
                    "its patches are not applied: check the output of `kubectl kustomize`",
                );
            }
            let manifest = Manifest::from_documents([documents]);
            let instances = manifest.instances().count();
            let parts = [
                &manifest.resources,
                &manifest.listeners,
                &manifest.clusters,
                &manifest.routes,
            ];
            let is_envoys = documents.own.iter().any(is_bootstrap);
            if is_envoys || instances > 0 || parts.iter().any(|part| !part.is_empty()) {
                return None;
            }
        }
        Some(Content::Plugin(plugin)) if !is_values && is_meant_for_filter(plugin) => return None,
        Some(Content::Plugin(_)) => {}
        None if is_template => return Some("a template: check what is made of it"),
        // What Envoy or kubectl would refuse must not pass as unrelated.
        None if !is_values
            && ["kind:", "_resources", "typed_config", "rules:"]
                .iter()
                .any(|it| text.contains(it)) =>
        {
            return None;
        }
        None => return Some("neither JSON nor YAML"),
    }
    Some(if is_values {
        "the values of a Helm chart: check the output of `helm template`"
    } else {
        UNRELATED
    })
}

/// Whether a file is JSON with members, of which none resembles the filter's. Alone, it counts as a wrong configuration.
pub fn is_foreign(content: &Content) -> bool {
    let Content::Plugin(plugin) = content else {
        return false;
    };
    let text = strip_bom(&plugin.json);
    let is_ours = |(name, value): (&String, &serde_json::Value)| {
        let name = name.to_ascii_lowercase();
        PLUGIN_MEMBERS
            .iter()
            .any(|own| strsim::damerau_levenshtein(own, &name) <= 1)
            || ["store", "rules"]
                .iter()
                .all(|own| value.get(*own).is_some())
    };
    serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(text)
        .is_ok_and(|members| !members.is_empty() && !members.iter().any(is_ours))
}

/// Other tools have settings called `rules` or `store` too. One mistake must not make a configuration unrelated.
fn is_meant_for_filter(plugin: &Plugin) -> bool {
    let text = strip_bom(&plugin.json);
    let Ok(json) = serde_json::from_slice::<serde_json::Value>(text) else {
        return is_ours(text);
    };
    let has = |pointer: &&str| json.pointer(pointer).is_some();
    let is_chart_values = has(&"/target");
    let marks = [
        "/store/shared_data",
        "/store/sharedData",
        "/store/redis",
        "/defaults/scope",
        "/rules/0/scope",
    ];
    !is_chart_values
        && (marks.iter().any(has)
            || ["/store", "/rules/0"].iter().all(has)
            || (has(&"/role") && is_ours(text)))
}
