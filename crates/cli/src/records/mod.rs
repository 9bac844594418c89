//! What `inspect`, `list`, `forget` and `resolve` share: finding records, showing them, and
//! changing them.

pub mod answer;
pub mod batch;
pub mod change;
pub mod early;
mod envoy_file;
pub mod find;
pub mod list_output;
pub mod name;
mod row;
pub mod scan;
pub mod show;
pub mod sorted;
pub mod source;
pub mod table;
pub mod target;
