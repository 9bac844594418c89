//! Finds the fields of a resource that the model doesn't know.

use envoy_yaml::Node;

use super::resource::Resource;

/// A kind, a path below its `spec` that passes through lists, and the fields there that the model
/// reads or that decide neither whether a proxy exists, nor which hosts it serves, nor which
/// settings it takes.
pub type KnownFields = (&'static str, &'static str, &'static str);

impl Resource<'_> {
    /// The paths of the fields that `known` doesn't list, such as `spec.listeners.allowedRoutes`.
    pub fn unknown_fields(self, known: &[KnownFields]) -> Vec<String> {
        let mut unknown = Vec::new();

        for &(kind, path, known_names) in known {
            if kind != self.indexed_kind() {
                continue;
            }

            let path: Vec<&str> = ["spec"]
                .into_iter()
                .chain(path.split_terminator('.'))
                .collect();
            for (name, value) in nodes_at(self.node(), &path)
                .into_iter()
                .flat_map(Node::members)
            {
                let is_known = known_names.split(' ').any(|known_name| known_name == name);
                if !is_known && !value.is_null() {
                    unknown.push(format!("{}.{name}", path.join(".")));
                }
            }
        }

        unknown
    }
}

/// The nodes at a path that passes through lists.
fn nodes_at<'m>(root: &'m Node, path: &[&str]) -> Vec<&'m Node> {
    let mut nodes = vec![root];

    for name in path {
        nodes = nodes
            .into_iter()
            .filter_map(|node| node.get(name))
            .flat_map(|node| node.items().iter().chain([node]))
            .collect();
    }

    nodes
}
