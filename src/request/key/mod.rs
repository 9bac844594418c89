//! Parses the client's [`IdempotencyKey`] and derives its [`StoreKey`].
//!
//! A key is a String Item (RFC 9651 sections 3.3 and 3.3.3, as
//! draft-ietf-httpapi-idempotency-key-header section 2.1 has it) or, leniently, a bare token that
//! means the same. It is opaque: compared byte for byte, no case folded, nothing normalized. No
//! error and no `Debug` output holds a byte of it.

mod age;
mod error;
mod grammar;
mod mark_name;
mod random;
mod store_key;

pub use error::KeyError;
pub use grammar::{IdempotencyKey, parse_key};
#[doc(hidden)]
pub use mark_name::{MarkName, MarkStem};
pub use store_key::StoreKey;

pub use crate::encoding::hex_text::{ShortHex, hex, parse_hex};
