//! Changes a file of Envoy, and keeps its comments, its order and its anchors.
//!
//! A [`Document`] is a text and the tree of its [`Part`]s. The caller changes the tree.
//! [`Document::print`] then inserts text for each difference, parses the result, and compares it
//! with the tree. JSON stays JSON.

mod part;
mod read;
mod render;
mod splice;

use std::collections::BTreeMap;

pub use self::part::Part;
use self::render::Style;
use self::splice::Splicer;
use crate::parse::is_json;
use crate::written::indent_brackets;

/// Why a text can't be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum EditError {
    #[error("{0}")]
    Syntax(String),
    #[error("it has several documents, and Envoy reads only the first: remove the others")]
    Documents,
    /// The result would not be the tree. The number is the closest line of the source.
    #[error(
        "line {0}: text can't be inserted here without changing its surroundings: write this part in a plainer way"
    )]
    UnexpectedShape(usize),
}

#[derive(Debug)]
pub struct Document {
    /// With line feeds.
    text: String,
    has_carriage_returns: bool,
    is_json: bool,
    pub root: Part,
}

/// The text of a changed document.
#[derive(Debug)]
pub struct Printed {
    pub text: String,
    /// Maps each line that is kept or copied from the source to its line there.
    pub source_lines: BTreeMap<usize, usize>,
    /// The source's lines with an alias that is written out, because it no longer has the value of
    /// its anchor.
    pub written_out: Vec<usize>,
}

/// Parses new items of a list, of which later ones may have aliases of anchors in earlier ones.
/// They must be inserted in this order.
pub fn parse_linked_items(texts: &[String]) -> Result<Vec<Part>, EditError> {
    let mut list = String::from("items:");
    for text in texts {
        list += "\n- ";
        list += &render::indent(text, 2);
    }

    let mut parsed = Part::parse(&list)?;
    let items = parsed.list_mut("items").into_iter().zip(texts);
    Ok(items
        .map(|(item, text)| item.copy().with_text(text))
        .collect())
}

impl Document {
    /// Parses one YAML or JSON document for editing. The text must be within the limits, as that of
    /// a [`File`](crate::File) with a manifest is.
    pub fn parse(text: &str) -> Result<Self, EditError> {
        let has_carriage_returns = text.contains("\r\n");
        let text = text.replace("\r\n", "\n").replace('\r', "\n");

        let is_json = is_json(&text);
        let text = if is_json {
            text
        } else {
            indent_brackets(&text).unwrap_or(text)
        };

        Ok(Self {
            root: read::parse_root(&text, is_json)?,
            text,
            has_carriage_returns,
            is_json,
        })
    }

    /// Applies the changes of the tree to the source text. Fails if the new text does not parse
    /// back to the tree.
    ///
    /// Every line ends in CRLF if any line of the source did.
    pub fn print(&self) -> Result<Printed, EditError> {
        let (text, written_out) = Splicer::apply(&self.text, &self.root, self.is_json);

        let result =
            read::parse_root(&text, self.is_json).map_err(|_| EditError::UnexpectedShape(1))?;
        let mut source_lines = BTreeMap::new();
        self.root
            .compare_and_map_lines(&result, &mut source_lines)
            .map_err(|line| EditError::UnexpectedShape(line.unwrap_or(1)))?;

        let text = if self.has_carriage_returns {
            text.replace('\n', "\r\n")
        } else {
            text
        };
        Ok(Printed {
            text,
            source_lines,
            written_out,
        })
    }

    /// Writes what Envoy reads in the tree as JSON, which has no comments and no aliases.
    pub fn to_json(&self) -> String {
        Style::Json.value(&self.root.copy()) + "\n"
    }

    /// Turns this document into a part that can be inserted into another one, with its comments.
    /// Parts that were copied from that other document keep their line numbers.
    pub fn into_part(mut self) -> Result<Part, EditError> {
        let text = self.print()?.text;
        self.root.forget_source_lines();
        Ok(self.root.with_text(text.trim_end()))
    }
}
