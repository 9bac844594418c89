//! A PostgreSQL that is slow, restricted or without its standby, behind the settings that `init`
//! writes.

mod commit_mode;
mod hidden_activity;
mod second_connection;
pub mod shop;
mod slow_commits;
mod standbys;
mod timeout;
