//! The manual's commands that start and drain an Envoy.

use std::net::SocketAddr;
use std::process::Command;

use testkit::cli;
use testkit::files::read;

const PAGE: &str = "docs/reference/run.md";

/// Drains the Envoy with this admin interface, and leaves it running.
pub fn drain_command(admin: SocketAddr, limit_seconds: u32) -> Command {
    cli::command(&[
        "drain",
        &format!("http://{admin}"),
        &format!("--timeout={limit_seconds}s"),
    ])
}

/// The flags with which the manual starts Envoy, besides its file.
pub fn envoy_flags() -> Vec<String> {
    let page = read(PAGE);
    // The page's last such command counts.
    let flags = page
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("envoy -c protected.yaml "));

    shlex::split(flags.unwrap()).unwrap()
}
