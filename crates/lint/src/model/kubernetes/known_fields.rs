//! Finds the fields of a resource that the model doesn't know.

use idempotency_manifest::Node;

use super::resource::Resource;

/// A kind, a path below its `spec` that passes through lists, and the members there that the model reads or that decide neither
/// whether a proxy exists, nor which hosts it serves, nor which settings it takes.
pub type KnownFields = (&'static str, &'static str, &'static str);

impl Resource<'_> {
    /// The paths of the other members, such as `spec.listeners.allowedRoutes`.
    pub fn unknown_fields(self, known: &[KnownFields]) -> Vec<String> {
        let mut found = Vec::new();
        for (_, path, members) in known.iter().filter(|it| it.0 == self.indexed_kind()) {
            let path: Vec<&str> = ["spec"]
                .into_iter()
                .chain(path.split_terminator('.'))
                .collect();
            let mut nodes = vec![self.node()];
            for name in &path {
                let inner = nodes.into_iter().filter_map(|node| node.get(name));
                nodes = inner
                    .flat_map(|node| node.items().iter().chain([node]))
                    .collect();
            }
            for (name, value) in nodes.into_iter().flat_map(Node::members) {
                if !value.is_null() && !members.split(' ').any(|it| it == name) {
                    found.push(format!("{}.{name}", path.join(".")));
                }
            }
        }
        found
    }
}
