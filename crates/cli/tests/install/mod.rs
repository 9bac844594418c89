//! The command outside the checkout: the module in it, its archive, and the Envoy that it finds.

mod archive;
mod build_script;
mod lookup;
mod machine;
mod module;

/// A shell script that plays this program.
fn stand_in(name: &str) -> std::path::PathBuf {
    testkit::files::project("crates/cli/tests/install/stand-ins").join(name)
}
