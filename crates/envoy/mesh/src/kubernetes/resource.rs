//! What all resources share, and the macro that declares a view of one kind.

use std::time::Duration;

use envoy_model::envoy::find_all;
use envoy_yaml::{Filter, Manifest, Node, NodeAtPath, Span};

use super::labels::{Labels, is_store, parse_labels};

/// Istio's own `Gateway`, which only shares the name of its kind with that of the Gateway API.
pub(crate) const ISTIO_GATEWAY: &str = "Gateway of networking.istio.io";

/// The kind, the name and the namespace of a resource.
pub type Id<'m> = (&'m str, &'m str, &'m str);

/// The path and the line of a finding. For a field that is missing, the line is that of its closest
/// ancestor.
pub type Location<'m> = (&'m str, Span);

/// A view of the resources of one kind.
pub trait ResourceKind<'m>: From<Resource<'m>> {
    const KIND: &'static str;
}

/// Declares a view that dereferences to a more general one:
/// `view!(HttpRoute(Route) = "HTTPRoute")`.
///
/// Without a kind, the view is for several kinds. Its `From` doesn't check the kind;
/// [`Resource::cast`] does.
macro_rules! view {
    ($(#[$doc:meta])* $name:ident($inner:ident) $(= $kind:expr)?) => {
        $(#[$doc])*
        #[derive(Clone, Copy)]
        pub struct $name<'m>($inner<'m>);

        impl<'m> From<$crate::kubernetes::Resource<'m>> for $name<'m> {
            fn from(resource: $crate::kubernetes::Resource<'m>) -> Self {
                Self(resource.into())
            }
        }

        impl<'m> std::ops::Deref for $name<'m> {
            type Target = $inner<'m>;

            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }

        $(impl<'m> $crate::kubernetes::ResourceKind<'m> for $name<'m> {
            const KIND: &'static str = $kind;
        })?
    };
}
pub(crate) use view;

/// A resource of any kind.
#[derive(Clone, Copy)]
pub struct Resource<'m>(&'m NodeAtPath);

impl<'m> Resource<'m> {
    pub fn new(placed: &'m NodeAtPath) -> Self {
        Self(placed)
    }

    /// The resource that loads an instance of the module.
    pub fn from_instance(manifest: &'m Manifest, instance: &Filter) -> Option<Self> {
        manifest.owning_resource(instance).map(Self)
    }

    /// The view of a kind, if the resource is of that kind.
    pub fn cast<T: ResourceKind<'m>>(self) -> Option<T> {
        self.is::<T>().then(|| self.into())
    }

    pub fn is<T: ResourceKind<'m>>(self) -> bool {
        self.indexed_kind() == T::KIND
    }

    pub fn is_same(self, other: Self) -> bool {
        std::ptr::eq(self.0, other.0)
    }

    pub fn placed(self) -> &'m NodeAtPath {
        self.0
    }

    pub fn api_version(self) -> Option<&'m str> {
        self.node().text_field("apiVersion")
    }

    pub fn kind(self) -> &'m str {
        self.0.kind()
    }

    pub fn name(self) -> &'m str {
        self.0.identity().0
    }

    /// Empty where the file leaves it to `kubectl`.
    pub fn namespace(self) -> &'m str {
        self.0.identity().1
    }

    pub fn id(self) -> Id<'m> {
        let (name, namespace) = self.0.identity();
        (self.indexed_kind(), name, namespace)
    }

    /// Such as `the Service pay`.
    pub fn title(self) -> String {
        format!("the {} {}", self.kind(), self.name())
    }

    /// Returns `NAMESPACE/NAME`. A missing namespace is the one that `kubectl` uses by default.
    pub(crate) fn qualified_name(self) -> String {
        format!("{}/{}", envoy_yaml::namespace(self.0), self.name())
    }

    /// The `creationTimestamp` as text. Kubernetes writes it in UTC, so the texts sort by time.
    pub(crate) fn creation_time(self) -> Option<&'m str> {
        self.node().at(&["metadata", "creationTimestamp"])?.text()
    }

    /// The kind and the name of each target of a policy or a plugin.
    pub fn targets(self) -> impl Iterator<Item = (&'m str, &'m str)> {
        self.0.targets()
    }

    /// The labels of the pods of a `Service`, or of Istio's `Gateway`.
    pub fn pod_selector(self) -> Labels<'m> {
        parse_labels(self.spec("selector"))
    }

    /// Whether this project's Helm chart has made the resource.
    pub fn is_of_the_chart(self) -> bool {
        self.label("app.kubernetes.io/name") == Some("envoy-idempotency")
    }

    /// Whether it selects the pods of the Helm chart's store service.
    pub fn selects_store(self) -> bool {
        is_store(&self.pod_selector())
    }

    /// Finds the containers whose command or arguments include `word`, and returns all strings in
    /// them.
    pub fn texts_in_containers_with(self, word: &str) -> Vec<&'m str> {
        let containers = find_all([self.node()], |node| {
            let mut words = node.list("command").iter().chain(node.list("args"));
            words
                .any(|argument| argument.text() == Some(word))
                .then_some(node)
        });
        find_all(containers, Node::text)
    }

    /// What the path of each finding in this resource begins with.
    pub fn path(self) -> &'m str {
        &self.0.path
    }

    pub fn location(self) -> Location<'m> {
        (self.path(), self.node().span())
    }

    pub fn kind_location(self) -> Location<'m> {
        (self.path(), self.node().span_at(&["kind"]))
    }

    pub fn name_location(self) -> Location<'m> {
        (self.path(), self.node().span_at(&["metadata", "name"]))
    }

    pub fn namespace_location(self) -> Location<'m> {
        (self.path(), self.node().span_at(&["metadata", "namespace"]))
    }

    pub fn labels_location(self) -> Location<'m> {
        (self.path(), self.node().span_at(&["metadata", "labels"]))
    }

    pub fn targets_location(self) -> Location<'m> {
        self.spec_location("targetRefs")
    }

    pub(crate) fn labels(self) -> Labels<'m> {
        parse_labels(self.node().at(&["metadata", "labels"]))
    }

    pub fn label(self, name: &str) -> Option<&'m str> {
        self.node().at(&["metadata", "labels", name])?.text()
    }

    pub(crate) fn annotation(self, name: &str) -> Option<&'m str> {
        self.node().at(&["metadata", "annotations", name])?.text()
    }

    pub fn node(self) -> &'m Node {
        &self.0.node
    }

    pub(crate) fn spec(self, field: &str) -> Option<&'m Node> {
        self.node().at(&["spec", field])
    }

    pub(crate) fn spec_list(self, field: &str) -> &'m [Node] {
        self.node().list_at(&["spec", field])
    }

    pub(crate) fn spec_texts(self, field: &str) -> Vec<&'m str> {
        self.spec_list(field)
            .iter()
            .filter_map(Node::text)
            .collect()
    }

    pub(crate) fn spec_location(self, field: &str) -> Location<'m> {
        (self.path(), self.node().span_at(&["spec", field]))
    }

    /// The kind under which the resource is indexed. It tells Istio's `Gateway` from that of the
    /// Gateway API by its fields.
    pub(super) fn indexed_kind(self) -> &'m str {
        match self.kind() {
            "Gateway" if self.spec("selector").or(self.spec("servers")).is_some() => ISTIO_GATEWAY,
            kind => kind,
        }
    }
}

/// The resources of a kind, for a check that has no index.
pub fn resources<'m, T: ResourceKind<'m>>(manifest: &'m Manifest) -> impl Iterator<Item = T> {
    manifest
        .resources
        .iter()
        .filter_map(|placed| Resource(placed).cast())
}

/// Whether two namespaces may be the same. An empty one is left to `kubectl`, and may be any.
pub fn may_be_same_namespace(left: &str, right: &str) -> bool {
    left == right || left.is_empty() || right.is_empty()
}

/// Whether two references may name the same resource.
pub fn is_same_id((kind, name, namespace): Id<'_>, other: Id<'_>) -> bool {
    let (other_kind, other_name, other_namespace) = other;
    kind == other_kind && name == other_name && may_be_same_namespace(namespace, other_namespace)
}

/// Such as `1m30s`.
pub fn parse_duration(node: &Node) -> Option<Duration> {
    idempotency::config::parse_any_duration(node.text()?)
}

/// Whether a timeout is set. To Envoy, one of zero means none.
pub(crate) fn is_time_limit(timeout: &Node) -> bool {
    !timeout.is_null() && parse_duration(timeout) != Some(Duration::ZERO)
}
