//! The engine on both databases: the store contract, Redis's replies, races, faults, bounds and
//! what releases have stored.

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
mod forms;
mod marks;
mod pinned;
mod postgres;
mod sweeps;
mod wire;

/// Declares a test on SQLite and one on PostgreSQL for each function, which takes an empty
/// database.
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

/// Declares the tests of `on_both`, and one on PostgreSQL for each form of its statements.
macro_rules! in_each_form {
    ($($case:ident,)*) => {
        crate::on_both![$($case,)*];

        mod one_row {
            mod postgres {
                $(#[test]
                fn $case() {
                    super::super::$case(&crate::database::Database::postgres_in(crate::forms::Form::OneRow));
                })*
            }
        }

        mod batch {
            mod postgres {
                $(#[test]
                fn $case() {
                    super::super::$case(&crate::database::Database::postgres_in(crate::forms::Form::Batch));
                })*
            }
        }
    };
}
pub(crate) use in_each_form;
