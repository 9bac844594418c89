//! A part of a document, with the path by which messages name it.

use crate::node::Node;

/// A node and its path.
#[derive(Debug, Clone)]
pub struct NodeAtPath {
    pub path: String,
    pub node: Node,
}

impl NodeAtPath {
    pub fn name(&self) -> &str {
        self.node.text_field("name").unwrap_or_default()
    }

    pub fn kind(&self) -> &str {
        self.node.text_field("kind").unwrap_or_default()
    }

    /// Name and namespace of a resource; the namespace is empty where the file leaves it to
    /// `kubectl`.
    pub fn identity(&self) -> (&str, &str) {
        let part = |name| {
            self.node
                .at(&["metadata", name])
                .and_then(Node::text)
                .unwrap_or_default()
        };
        (part("name"), part("namespace"))
    }

    /// The kind and the name of each target of a policy or plugin.
    pub fn targets(&self) -> impl Iterator<Item = (&str, &str)> {
        let list = self.node.list_at(&["spec", "targetRefs"]);
        let single = self.node.at(&["spec", "targetRef"]);

        list.iter().chain(single).map(|target| {
            let kind = target.text_field("kind").unwrap_or_default();
            let name = target.text_field("name").unwrap_or_default();
            (kind, name)
        })
    }

    /// The priority of a resource of Istio, which may be negative.
    pub fn priority(&self) -> Option<i64> {
        let priority = self.node.at(&["spec", "priority"])?;
        priority
            .to_json()
            .as_i64()
            .or_else(|| priority.text()?.parse().ok())
    }
}

/// Appends a member's name to a path. A name with a separator in it is quoted in brackets.
pub(crate) fn join(path: &str, name: &str) -> String {
    let name = if name.contains(['.', ' ', '/']) {
        format!("[\"{name}\"]")
    } else {
        name.to_owned()
    };

    if path.is_empty() || path.ends_with(": ") || name.starts_with('[') {
        format!("{path}{name}")
    } else {
        format!("{path}.{name}")
    }
}
