//! Finds the values that no check can read: a template's variables, and values of an unexpected
//! shape.
//!
//! The views of the model take such a value for an absent one, and absent often means safe. So a
//! variable counts wherever it stands, unless [`fields`] knows that the place is harmless.

mod fields;

use self::fields::Shape;
use crate::field_types::USERS_KEY;
use crate::keys::Keys;
use crate::node::{Node, Value, spells_field};
use crate::placed::join;
use crate::span::Span;
use crate::template;

/// The resources of a mesh that route requests, or patch Envoy's configuration.
const MESH_KINDS: [&str; 6] = [
    "BackendTrafficPolicy",
    "EnvoyFilter",
    "EnvoyPatchPolicy",
    "GRPCRoute",
    "HTTPRoute",
    "VirtualService",
];

/// A value that may be anything. Its text may be a secret.
#[derive(Debug, Clone)]
pub struct Unreadable {
    pub path: String,
    pub span: Span,
    /// The name of the field that has it.
    pub field: String,
    pub cause: Cause,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    Variable,
    /// A variable in a domain of a route.
    DomainVariable,
    /// This name of a cluster has a variable.
    ClusterVariable(String),
    /// The value is not this, such as "a map".
    Shape(&'static str),
}

/// Searches a document of Envoy, or a resource of a mesh.
pub fn find(document: &Node, path: &str) -> Vec<Unreadable> {
    let kind = document.text_field("kind");
    let mut search = Search {
        document_path: path,
        steps: Vec::new(),
        found: Vec::new(),
    };

    let root = Field {
        parent: "",
        name: "",
        among: Keys::Fields,
        inner: Keys::Fields,
        is_of_mesh: kind.is_some(),
    };
    match (kind, document.get("spec")) {
        (None, _) => search.read_members(root, document),
        (Some(kind), Some(spec)) if MESH_KINDS.contains(&kind) => {
            search.steps.push(Step::Member("spec"));
            search.read_field(root.member(document, "spec", spec), spec);
        }
        (Some(_), _) => {}
    }

    search.found
}

/// A field as it is spelled, with the one whose value has it.
#[derive(Clone, Copy)]
struct Field<'n> {
    parent: &'n str,
    name: &'n str,
    /// What the keys are in the map that has it, and in its own value.
    among: Keys,
    inner: Keys,
    /// A mesh's fields have the names of Envoy's, with other shapes.
    is_of_mesh: bool,
}

impl<'n> Field<'n> {
    /// The member of `map`, which is this field's value or one of its items.
    fn member(self, map: &Node, name: &'n str, value: &Node) -> Self {
        // The checks read the filter's own metadata as if it were a message.
        let inner = if spells_field(name, "filter_metadata") && self.inner == Keys::Fields {
            Keys::Fields
        } else {
            self.inner.below(map, name, value)
        };

        Self {
            parent: if self.among == Keys::Fields {
                self.name
            } else {
                USERS_KEY
            },
            name,
            among: self.inner,
            inner,
            is_of_mesh: self.is_of_mesh && !self.is_patch(),
        }
    }
}

enum Step<'n> {
    Member(&'n str),
    Item(usize),
}

struct Search<'n> {
    document_path: &'n str,
    /// The way from the document to the node that is read.
    steps: Vec<Step<'n>>,
    found: Vec<Unreadable>,
}

impl<'n> Search<'n> {
    fn read_members(&mut self, parent: Field<'n>, map: &'n Node) {
        for (name, member) in map.members() {
            let field = parent.member(map, name, member);

            self.steps.push(Step::Member(name));
            if template::has_variable(name) {
                self.add(field, member, Cause::Variable);
            } else if !field.is_harmless(map) {
                self.read_field(field, member);
            }
            self.steps.pop();
        }
    }

    fn read_field(&mut self, field: Field<'n>, node: &'n Node) {
        // Only Envoy takes a single value for a list of one.
        let is_list = matches!(node.value, Value::List(_));
        if field.is_of_mesh && field.is_list() && !is_list && !node.is_null() {
            let cause = variable_in(field, node).unwrap_or(Cause::Shape("a list"));
            return self.add(field, node, cause);
        }

        self.read_items(field, node);
    }

    fn read_items(&mut self, field: Field<'n>, node: &'n Node) {
        let shape = field.shape();
        let is_single = shape.is_some() && !field.is_list();

        if is_single || !matches!(node.value, Value::List(_)) {
            return self.read_value(field, shape, node);
        }

        for (index, item) in node.items().iter().enumerate() {
            self.steps.push(Step::Item(index));
            self.read_items(field, item);
            self.steps.pop();
        }
    }

    /// Reads the value of a field, or one of its items.
    fn read_value(&mut self, field: Field<'n>, shape: Option<Shape>, node: &'n Node) {
        if let Some(cause) = variable_in(field, node) {
            self.add(field, node, cause);
        } else if let Some(shape) = shape.filter(|shape| !shape.fits(node)) {
            self.add(field, node, Cause::Shape(shape.name()));
        } else {
            self.read_members(field, node);
        }
    }

    fn add(&mut self, field: Field<'_>, node: &Node, cause: Cause) {
        let mut path = self.document_path.to_owned();
        for step in &self.steps {
            path = match step {
                Step::Member(name) => join(&path, name),
                Step::Item(index) => format!("{path}[{index}]"),
            };
        }

        self.found.push(Unreadable {
            path,
            span: node.span(),
            field: field.name.to_owned(),
            cause,
        });
    }
}

fn variable_in(field: Field<'_>, node: &Node) -> Option<Cause> {
    if node.has_foreign_tag {
        return Some(Cause::Variable);
    }

    let text = node.text()?;
    // Inside a line of a script, a variable is an address or a secret.
    let has_variable = if field.is_script() {
        text.lines().any(template::begins_with_variable)
    } else {
        template::has_variable(text)
    };

    if !has_variable {
        None
    } else if field.is_domain() {
        Some(Cause::DomainVariable)
    } else if field.names_cluster() {
        Some(Cause::ClusterVariable(text.to_owned()))
    } else {
        Some(Cause::Variable)
    }
}
