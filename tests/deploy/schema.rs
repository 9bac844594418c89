//! Checks a document against a JSON Schema of `tests/schemas/`.

use serde_json::Value;
use testkit::files::read;

pub struct Validator {
    schemas: boon::Schemas,
    index: boon::SchemaIndex,
}

pub fn validator(path: &str) -> Validator {
    let mut schema: Value = serde_json::from_str(&read(path)).unwrap();
    // One schema has an unknown dialect URL.
    schema.as_object_mut().unwrap().remove("$schema");
    let mut compiler = boon::Compiler::new();
    compiler.add_resource("schema.json", schema).unwrap();
    let mut schemas = boon::Schemas::new();
    let index = compiler
        .compile("schema.json", &mut schemas)
        .unwrap_or_else(|e| panic!("{path}: {e:#}"));
    Validator { schemas, index }
}

/// What the schema finds wrong with the document; empty if it is valid.
pub fn mistakes(validator: &Validator, document: &Value) -> Vec<String> {
    match validator.schemas.validate(document, validator.index) {
        Ok(()) => Vec::new(),
        Err(error) => vec![format!("{error:#}")],
    }
}
