//! Parses YAML or JSON text into nodes.

use std::collections::BTreeSet;

use saphyr::{MarkedYaml, Scalar, ScalarStyle, ScanError, YamlData, YamlLoader};
use saphyr_parser::Parser;

use super::node::{Node, Value};
use super::{syntax, yaml};

/// Deeper nesting is refused, as Envoy's own reader does.
const DEEPEST: usize = 100;

impl Node {
    /// Parses all documents of a YAML stream, or one JSON document, as Envoy or kubectl does.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, String> {
        Ok(as_deployed(Self::parse_as_written(text)?, text))
    }

    /// Like [`Self::parse_all`], with the types of YAML 1.2.
    pub fn parse_as_written(text: &str) -> Result<Vec<Self>, String> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        // The parser refuses some tabs that JSON and the other readers of YAML allow.
        let spaced = join_surrogates(text).replace('\t', " ");
        let documents = load(text).or_else(|error| match syntax::yaml_cause(text, &error) {
            Some(cause) if !is_json(text) => Err(cause),
            Some(_) | None => {
                load(&spaced).map_err(|error| format!("line {}: {}", error.marker().line(), error.info()))
            }
        })?;
        documents.iter().map(|document| Self::of_yaml(document, 0)).collect()
    }

    fn of_yaml(yaml: &MarkedYaml<'_>, depth: usize) -> Result<Self, String> {
        let line = yaml.span.start.line();
        if depth > DEEPEST {
            return Err(format!("line {line}: nested deeper than {DEEPEST} levels"));
        }
        let invalid = || format!("line {line}: not a YAML value");
        let mut unquoted = None;
        let value = match &yaml.data {
            YamlData::Value(scalar) => from_scalar(scalar),
            YamlData::Representation(text, style, tag) => {
                if *style == ScalarStyle::Plain && tag.is_none() {
                    check_spaces(text, line)?;
                    unquoted = Some(text.to_string());
                }
                let scalar = Scalar::parse_from_cow_and_metadata(text.clone(), *style, tag.as_ref());
                from_scalar(&scalar.ok_or_else(invalid)?)
            }
            YamlData::Sequence(items) => Value::List(
                items.iter().map(|item| Self::of_yaml(item, depth + 1)).collect::<Result<_, _>>()?,
            ),
            YamlData::Mapping(members) => {
                let (mut map, mut names) = (Vec::with_capacity(members.len()), BTreeSet::new());
                for (name, value) in members {
                    let name = Self::of_yaml(name, depth + 1)?;
                    let line = name.line;
                    let name = name.unquoted.as_deref().or(name.text()).unwrap_or_default().to_owned();
                    if !names.insert(name.clone()) {
                        return Err(format!("line {line}: duplicated key in mapping"));
                    }
                    map.push((name, Self { line, ..Self::of_yaml(value, depth + 1)? }));
                }
                Value::Map(map)
            }
            YamlData::Tagged(_, node) => return Self::of_yaml(node, depth + 1),
            YamlData::Alias(_) => return Err(format!("line {line}: an alias of an unknown anchor")),
            YamlData::BadValue => return Err(invalid()),
        };
        Ok(Self { line, value_line: line, last_line: yaml.span.end.line().max(line), value, unquoted })
    }

    /// Parses the documents embedded in this string. Line numbers refer to the outer file.
    pub fn parse_embedded(&self) -> Result<Vec<Self>, String> {
        let Some(text) = self.text() else { return Ok(Vec::new()) };
        let mut documents = Self::parse_all(text)?;
        documents.iter_mut().for_each(|document| self.place(document));
        Ok(documents)
    }
}

fn from_scalar(scalar: &Scalar<'_>) -> Value {
    match scalar {
        Scalar::Null => Value::Null,
        Scalar::Boolean(value) => Value::Bool(*value),
        Scalar::Integer(number) => Value::Integer(*number),
        Scalar::FloatingPoint(number) => Value::Float(number.into_inner()),
        Scalar::String(text) => Value::Text(text.to_string()),
    }
}

/// Gives the documents of `text` the types that Envoy or kubectl reads.
pub fn as_deployed(mut documents: Vec<Node>, text: &str) -> Vec<Node> {
    if !is_json(text) {
        documents.iter_mut().for_each(yaml::as_deployed);
    }
    documents
}

/// Parses YAML, and leaves each scalar as it is written.
fn load(text: &str) -> Result<Vec<MarkedYaml<'_>>, ScanError> {
    let mut loader = YamlLoader::default();
    loader.early_parse(false);
    Parser::new_from_iter(text.chars()).load(&mut loader, true)?;
    match loader.error() {
        Some(error) => Err(error.clone()),
        None => Ok(loader.into_documents()),
    }
}

/// Replaces each pair of escapes such as `\ud83d\ude00` by its character, because only JSON has these pairs.
fn join_surrogates(mut text: &str) -> String {
    const PAIR: usize = r"\ud83d\ude00".len();
    let mut joined = String::with_capacity(text.len());
    while let Some((before, escape)) = text.find('\\').and_then(|at| text.split_at_checked(at)) {
        joined.push_str(before);
        let pair =
            escape.get(..PAIR).and_then(|pair| serde_json::from_str::<char>(&format!("\"{pair}\"")).ok());
        let (kept, length) = match pair {
            Some(character) => (character.to_string(), PAIR),
            None if escape.starts_with(r"\\") => (r"\\".to_owned(), 2),
            None => (r"\".to_owned(), 1),
        };
        joined.push_str(&kept);
        text = escape.get(length..).unwrap_or_default();
    }
    joined + text
}

pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text.strip_prefix('\u{feff}').unwrap_or(text)).is_ok()
}

/// To YAML a no-break space is a letter, so one that is meant as a separator silently changes the structure.
fn check_spaces(text: &str, line: usize) -> Result<(), String> {
    if text.split(':').chain(text.strip_prefix('-')).any(|rest| rest.starts_with(syntax::is_invisible)) {
        return Err(format!("line {line}: {}", syntax::INVISIBLE));
    }
    Ok(())
}
