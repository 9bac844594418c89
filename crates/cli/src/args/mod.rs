//! The arguments that several subcommands have, besides those of `idempotency_settings`.

pub mod rules;
