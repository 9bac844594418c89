//! What `run` does with the store. `serve-store` opens it in the same way.

mod awaited_note;
mod keeper;
mod login;
mod service;
mod target;

pub(crate) use self::awaited_note::AwaitedNote;
pub(crate) use self::keeper::{Keeper, Noting, Warnings};
pub(crate) use self::login::{LoginCheck, Progress};
pub(crate) use self::service::StoreService;
pub use self::service::{Witness, open};
pub use self::target::{Flags, Target};
