//! The arguments that several subcommands have.

pub mod address;
pub mod duration;
pub mod member;
pub mod proxy;
pub mod redis;
pub mod rules;
pub mod store;

/// Whether the command line has this option, and not only the environment or a file.
fn is_given(option: &str) -> bool {
    let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    words.any(|word| word.split('=').next() == Some(option))
}
