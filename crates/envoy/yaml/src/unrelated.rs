//! Tells the files of a folder that concern the filter from all others, such as `package.json`.

use std::path::Path;

use crate::documents::{Documents, is_bootstrap};
use crate::file::{Content, File};
use crate::find::Manifest;
use crate::node::Node;
use crate::plugin::{PLUGIN_FIELDS, Plugin, looks_like_our_config};

const UNRELATED: &str = "neither a configuration of the filter or Envoy, nor a Kubernetes resource";

/// Returns why a file that was found in a folder is skipped, or `None` if it is to be checked.
/// `content` is `None` if the file can't be parsed.
pub fn reason(file: &File, content: Option<&Content>) -> Option<&'static str> {
    let text = file.lossy_text();
    let name = Path::new(&file.name)
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy();
    let is_helm_values = name.split(['.', '-', '_']).any(|word| word == "values");

    match content {
        Some(Content::Documents(documents)) => {
            if name == "kustomization" && documents.top_level.iter().all(is_kustomization) {
                return Some(
                    "its patches are not applied: check the output of `kubectl kustomize`",
                );
            }
            if has_relevant_parts(documents) {
                return None;
            }
        }
        Some(Content::Plugin(plugin)) if !is_helm_values && is_meant_for_filter(plugin) => {
            return None;
        }
        Some(Content::Plugin(_)) => {}
        None if is_template(&text) => return Some("a template: check what is made of it"),
        // What Envoy or kubectl would refuse must not pass as unrelated.
        None if !is_helm_values && resembles_configuration(&text) => return None,
        None => return Some("neither JSON nor YAML"),
    }

    if is_helm_values {
        Some("the values of a Helm chart: check the output of `helm template`")
    } else {
        Some(UNRELATED)
    }
}

/// Whether a file is a JSON object of another tool: it has members, and none resembles the
/// filter's.
pub fn is_foreign(content: &Content) -> bool {
    let Content::Plugin(plugin) = content else {
        return false;
    };
    let text = &plugin.json;
    let Ok(members) = serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(text)
    else {
        return false;
    };

    !members.is_empty()
        && !members
            .iter()
            .any(|(name, value)| resembles_plugin_field(name, value))
}

/// Whether the name is at most one typo away from a field of the filter, or the value is a whole
/// configuration.
fn resembles_plugin_field(name: &str, value: &serde_json::Value) -> bool {
    let name = name.to_ascii_lowercase();
    let is_similar = PLUGIN_FIELDS
        .iter()
        .any(|field| strsim::damerau_levenshtein(field, &name) <= 1);

    is_similar || (value.get("store").is_some() && value.get("rules").is_some())
}

fn is_kustomization(document: &Node) -> bool {
    document.text_field("kind") == Some("Kustomization")
}

/// Whether the documents have a Kubernetes resource, or a part of a configuration of Envoy.
fn has_relevant_parts(documents: &Documents) -> bool {
    let manifest = Manifest::from_documents([documents]);
    let parts = [
        &manifest.resources,
        &manifest.listeners,
        &manifest.clusters,
        &manifest.routes,
    ];

    documents.top_level.iter().any(is_bootstrap)
        || manifest.instances().next().is_some()
        || parts.iter().any(|part| !part.is_empty())
}

/// Whether a line has code of ytt, or `{{` outside a string or a comment.
fn is_template(text: &str) -> bool {
    crate::template::ytt_line(text).is_some()
        || text
            .lines()
            .filter_map(|line| line.split_once("{{"))
            .any(|(before, _)| !before.contains(['"', '\'', '#']))
}

/// Whether a text that can't be parsed has a word that is typical of Kubernetes, Envoy or the
/// filter.
fn resembles_configuration(text: &str) -> bool {
    ["kind:", "_resources", "typed_config", "rules:"]
        .iter()
        .any(|word| text.contains(word))
        || looks_like_our_config(text.as_bytes())
}

/// Guesses whether a configuration is this filter's. Other tools have settings called `rules` or
/// `store` too, but one typo must not make a configuration unrelated.
fn is_meant_for_filter(plugin: &Plugin) -> bool {
    let text = &plugin.json;
    let Ok(json) = serde_json::from_slice::<serde_json::Value>(text) else {
        return looks_like_our_config(text);
    };

    let has = |pointer: &&str| json.pointer(pointer).is_some();
    let is_chart_values = has(&"/target");
    let distinctive = [
        "/store/shared_data",
        "/store/sharedData",
        "/store/redis",
        "/defaults/scope",
        "/rules/0/scope",
    ];

    !is_chart_values
        && (distinctive.iter().any(has)
            || ["/store", "/rules/0"].iter().all(has)
            || (has(&"/role") && looks_like_our_config(text)))
}
