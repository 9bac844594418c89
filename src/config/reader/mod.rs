//! The machinery that reads settings from JSON or a protobuf `Struct`, and collects every error.
//! The settings themselves are in the parent module.

#[macro_use]
pub(super) mod table;
pub(super) mod field;
pub(crate) mod json;
pub(super) mod problem;
pub(super) mod protobuf;
pub(super) mod quantity;
pub(super) mod text;
pub(super) mod value;
