//! Responses of the Model Context Protocol: which of them end a call, and their replay under
//! another JSON-RPC `id`.

mod events;
mod message;
mod progress;
mod replay;

pub(super) use self::message::CallEnding;
pub(super) use self::progress::Progress;
pub(crate) use self::replay::replay_to;
