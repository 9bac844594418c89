//! Checks the plugin configuration, and that the set has a filter and its module.

pub mod module_path;
pub mod path_mistakes;
pub mod presence;
pub mod rules;
pub mod statuses;
