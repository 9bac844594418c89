//! Plans a protected configuration of Envoy, and decides whether a change of it may go live.
//!
//! ```text
//! the user's bootstrap ──┐
//!                        ├─ plan ─> Protected ─> decide ─> Keep | Swap | Restart | Refuse
//! the built-in one ──────┘
//! ```
//!
//! [`plan()`] and [`decide()`] take values and return values. The rest fetches those values, or acts
//! on the result:
//!
//! - `own` and `built_in` have what is particular to each bootstrap, and `notes` and `lineage` what an
//!   output says about itself.
//! - `folder` reads and writes the user's files, `journal` the notes in the store, and `store` and
//!   `running` ask the store, Envoy and the store service.
//! - `split` turns a change into the steps of a reload, and `control` carries it to `run`.
//! - `commands` has the order in which `protect`, `validate` and `envoy-snippet` do all that.
//!
//! The crate prints nothing.

pub mod accepted;
pub mod admin;
pub mod built_in;
pub mod commands;
pub mod control;
mod decide;
mod error;
pub mod folder;
mod history;
pub mod journal;
mod lineage;
mod noted;
pub mod notes;
mod obstacle;
pub mod own;
mod plan;
mod protected;
pub mod running;
pub mod split;
mod stop_limit;
pub mod store;
pub mod text;

pub use self::accepted::Accepted;
pub use self::decide::{Decision, Next, Running, Verdict, Way, decide};
pub use self::error::{Error, ErrorKind};
pub use self::history::{Earlier, History, Origin};
pub use self::noted::{Effect, Noted, digest, effects, key_prefix};
pub use self::obstacle::Obstacle;
pub use self::plan::{Bootstrap, plan};
pub use self::protected::Protected;
pub use self::stop_limit::stop_limit;
