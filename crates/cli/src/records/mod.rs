//! What `inspect`, `list`, `forget` and `resolve` share: finding records, showing them, and
//! changing them.

pub mod answer;
pub mod batch;
pub mod change;
pub mod early;
pub mod find;
pub mod list_output;
pub mod name;
pub mod scan;
pub mod show;
pub mod source;
pub mod table;
pub mod target;
