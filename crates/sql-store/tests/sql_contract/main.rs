//! The engine on both databases: the store contract, Redis's replies, races, faults, bounds and what releases have stored.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod bounds;
mod commits;
mod comparison;
mod contract;
mod database;
mod filter;
mod pinned;
mod wire;

/// Declares a test on each database for each function, which takes an empty one.
macro_rules! on_both {
    ($($case:ident,)*) => {
        mod sqlite {
            $(#[test]
            fn $case() {
                super::$case(&crate::database::Database::sqlite());
            })*
        }

        mod postgres {
            $(#[test]
            fn $case() {
                super::$case(&crate::database::Database::postgres());
            })*
        }
    };
}
pub(crate) use on_both;
