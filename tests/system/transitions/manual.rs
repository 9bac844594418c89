//! The manual's commands that start and drain an Envoy.

use std::net::SocketAddr;
use std::process::Command;

use testkit::cli;
use testkit::files::read;

const PAGE: &str = "docs/reference/envoy.md";

/// Drains the Envoy with this admin interface, and leaves it running.
pub fn drain_command(admin: SocketAddr, limit_seconds: u32) -> Command {
    cli::command(&[
        "drain",
        &format!("http://{admin}"),
        &format!("--timeout={limit_seconds}s"),
    ])
}

/// The same with the script of 0.7.0's manual, which its users have saved.
pub fn legacy_drain_command(admin: SocketAddr, limit_seconds: u32) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-c", include_str!("drain-0.7.0.sh"), "drain.sh"])
        .arg(format!("http://{admin}"))
        .arg(limit_seconds.to_string())
        .env("no_proxy", "127.0.0.1");
    command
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
