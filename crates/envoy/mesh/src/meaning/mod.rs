//! What a detached request loses of the settings of a mesh's resources.

mod chart;
mod resources;
pub mod table;

pub use self::chart::chart_lists;
pub use self::resources::unknown_commands;
