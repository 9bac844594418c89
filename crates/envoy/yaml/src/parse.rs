//! Parses YAML or JSON text into nodes.

use std::path::Path;

use idempotency_transport::text::{decode, decode_lossy};

use crate::documents::XdsFile;
use crate::error::InputError;
use crate::limits::{self, Extent};
use crate::node::Node;
use crate::proto;
use crate::reading::{Reader, Reading};
use crate::syntax::{self, Error};
use crate::written::{self, Written};

impl Node {
    /// Parses all documents of a YAML stream, or one JSON document, as Envoy or kubectl does.
    /// Values are respelled by `proto::normalize`, which also drops null members. A document
    /// embedded in a string fails the whole text if it exceeds a limit or its reader would refuse
    /// it.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, Error> {
        let mut used = Extent::default();
        let documents = parse_as_deployed(text, 0, &mut used)?;
        for document in &documents {
            count_embedded(document, 0, &mut used)?;
        }
        Ok(documents)
    }

    /// Parses one document as Envoy does, and respells nothing, so that its JSON means the same to
    /// Envoy. `None` if Envoy would refuse the text, or might read it differently.
    pub fn parse_for_envoy(text: &str) -> Option<Self> {
        Self::parse_all(text).ok()?;
        // The repair of tabs also changes those in strings.
        if text.contains('\t') && !is_json(text) {
            written::parse_yaml(text, 0, &mut Extent::default()).ok()?;
        }

        let (documents, is_json) = parse_untyped(text, 0, &mut Extent::default()).ok()?;
        let reading = Reading {
            reader: Reader::Envoy,
            is_json,
        };
        // Envoy reads only the first.
        reading.node(documents.first()?).ok()
    }

    /// Parses a plugin configuration, with the types of YAML 1.2.
    pub fn parse_as_written(text: &str) -> Result<Vec<Self>, Error> {
        let (documents, is_json) = parse_untyped(text, 0, &mut Extent::default())?;
        let reading = Reading {
            reader: Reader::Command,
            is_json,
        };
        documents
            .iter()
            .map(|document| reading.node(document))
            .collect()
    }

    /// Parses the documents embedded in this string. Line numbers refer to the outer file.
    pub fn parse_embedded(&self) -> Result<Vec<Self>, Error> {
        let Some(text) = self.text() else {
            return Ok(Vec::new());
        };

        let mut documents = parse_as_deployed(text, 0, &mut Extent::default())?;
        for document in &mut documents {
            self.rebase_lines(document);
        }
        Ok(documents)
    }
}

/// Reads the documents of a file that another one refers to. Returns `None` if it can't be opened
/// or parsed, and fails if it exceeds a limit or its reader would refuse it.
pub fn read_referred(name: &str, path: &Path) -> Result<Option<XdsFile>, InputError> {
    if std::fs::File::open(path).is_err() {
        return Ok(None);
    }
    let bytes = limits::read(path)?;
    let Ok(text) = decode(&bytes) else {
        return Ok(None);
    };

    match Node::parse_all(&text) {
        Err(error @ Error::Refused(..)) => Err(InputError(format!("{}: {error}", path.display()))),
        documents => Ok(documents.ok().map(|documents| XdsFile {
            name: name.to_owned(),
            path: path.to_owned(),
            documents,
            bytes: bytes.clone(),
        })),
    }
}

pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

/// Parses each document as Envoy or kubectl would, and normalizes protobuf's spellings. `depth` and
/// `used` are what the enclosing file has taken of the limits.
fn parse_as_deployed(text: &str, depth: usize, used: &mut Extent) -> Result<Vec<Node>, Error> {
    let (documents, is_json) = parse_untyped(text, depth, used)?;

    let mut nodes = Vec::new();
    for document in documents {
        let reader = Reader::for_document(&document);
        let mut node = Reading { reader, is_json }.node(&document)?;
        proto::normalize(&mut node, reader)?;
        nodes.push(node);
    }

    Ok(nodes)
}

/// Parses a text into untyped documents, and says whether it is JSON. Retries YAML that only this
/// parser refuses, after repairing its brackets or tabs.
fn parse_untyped(
    text: &str,
    depth: usize,
    used: &mut Extent,
) -> Result<(Vec<Written>, bool), Error> {
    // An entry of a ConfigMap keeps the byte order mark of the file that it was made from.
    let text = &*decode_lossy(text.as_bytes());
    if is_json(text) {
        return Ok((written::parse_json(text, depth, used)?, true));
    }

    let before = *used;
    let documents = match written::parse_yaml(text, depth, used) {
        Err(Error::Parser { why, .. })
            if why == "invalid indentation"
                && let Some(indented) = written::indent_brackets(text) =>
        {
            *used = before;
            written::parse_yaml(&indented, depth, used)
        }
        Err(Error::Parser { .. }) if text.contains('\t') => {
            *used = before;
            written::parse_yaml(&syntax::with_spaces_for_tabs(text), depth, used)
        }
        documents => documents,
    };

    Ok((documents?, false))
}

/// Counts the documents that are embedded in strings against the limits of their file, so that
/// whoever parses them later needs no limit.
fn count_embedded(node: &Node, depth: usize, used: &mut Extent) -> Result<(), Error> {
    let Some(text) = node.text().filter(|text| may_nest(text)) else {
        for child in node.children() {
            count_embedded(child, depth + 1, used)?;
        }
        return Ok(());
    };

    match count_embedded_text(text, depth, used) {
        Err(Error::Refused(line, why)) => {
            let line_in_file = (node.lines_before_text() + line).min(node.last_line);
            Err(Error::Refused(line_in_file, why))
        }
        // Most strings are no documents.
        Ok(()) | Err(Error::Syntax(..) | Error::Parser { .. }) => Ok(()),
    }
}

/// Parses a string, and counts its documents and those embedded in them against the limits. A
/// document that is only a string is not searched again, or the recursion would never end.
fn count_embedded_text(text: &str, depth: usize, used: &mut Extent) -> Result<(), Error> {
    for document in &parse_as_deployed(text, depth, used)? {
        if document.text().is_none() {
            count_embedded(document, depth, used)?;
        }
    }
    Ok(())
}

/// Whether a string could parse as a list or a map with nested values.
fn may_nest(text: &str) -> bool {
    text.contains(['\n', '\r', '[', '{']) || text.contains("- ") || text.contains("? ")
}
