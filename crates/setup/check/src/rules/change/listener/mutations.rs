//! Reads lists of header mutations, and the formats in them.

use serde_json::Value;

use super::dependencies::{Dependencies, Dependency};
use super::settings::{fields, text};

/// A piece of a format such as `eu-%REQ(x-user)%`.
pub enum FormatPiece<'f> {
    Text(&'f str),
    /// What stands between two percent signs.
    Command(&'f str),
}

/// The mutations of a list that write a needed header.
pub struct NeededMutations<'v> {
    /// The last one first.
    pub mutations: Vec<&'v Value>,
    pub dependency: Option<Dependency>,
}

impl<'v> NeededMutations<'v> {
    /// Finds them, and adds what they read to `dependencies`.
    pub fn new(all: &'v [Value], dependencies: &mut Dependencies) -> Self {
        let mut mutations = Vec::new();
        let mut worst = None;

        for mutation in all.iter().rev() {
            let dependency = match written_header(mutation) {
                Some(header) => dependencies.on_header(header),
                None => dependencies.on_unknown_writer(),
            };

            if let Some(dependency) = dependency {
                add_formats(mutation, dependency, dependencies);
                mutations.push(mutation);
            }
            worst = worst.max(dependency);
        }

        Self {
            mutations,
            dependency: worst,
        }
    }
}

/// The header that a mutation sets or removes. `None` if it doesn't name one.
pub fn written_header(mutation: &Value) -> Option<&str> {
    text(mutation, "/append/header/key").or_else(|| text(mutation, "/remove"))
}

pub fn format_pieces(format: &str) -> impl Iterator<Item = FormatPiece<'_>> {
    format.split('%').enumerate().map(|(index, piece)| {
        let is_between_signs = index % 2 == 1;

        match piece {
            "" if is_between_signs => FormatPiece::Text("%"),
            command if is_between_signs => FormatPiece::Command(command),
            text => FormatPiece::Text(text),
        }
    })
}

/// Adds what the formats in the values of some headers read.
pub fn add_formats(headers: &Value, dependency: Dependency, dependencies: &mut Dependencies) {
    if !fields(headers, "raw_value").is_empty() {
        dependencies.add_any_part(dependency);
    }

    let formats = fields(headers, "value").into_iter();
    for piece in formats.filter_map(Value::as_str).flat_map(format_pieces) {
        let FormatPiece::Command(command) = piece else {
            continue;
        };
        let arguments = command
            .strip_prefix("REQ(")
            .and_then(|rest| rest.split_once(')'));
        let Some((names, _)) = arguments else {
            dependencies.add_any_part(dependency);
            continue;
        };

        for name in names.split('?') {
            dependencies.add(name, dependency);
        }
    }
}
