//! Takes the commands of the drain from the manual, as they are written.

use std::net::SocketAddr;
use std::process::Command;

use testkit::files::read;

const PAGE: &str = "docs/deploy/envoy.md";

/// The script that drains the Envoy with this admin interface.
pub fn drain_command(admin: SocketAddr, limit_seconds: u32) -> Command {
    let page = read(PAGE);
    let (_, rest) = page
        .split_once("<!-- test: save drain.sh -->\n```sh\n")
        .unwrap();
    let (script, _) = rest.split_once("```").unwrap();

    let mut command = Command::new("sh");
    command
        .args(["-c", script, "drain.sh"])
        .arg(format!("http://{admin}"))
        .arg(limit_seconds.to_string())
        .env("no_proxy", "127.0.0.1");
    command
}

/// The flags with which the manual starts Envoy, besides its file.
pub fn envoy_flags() -> Vec<String> {
    let page = read(PAGE);
    let flags = page
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("envoy -c protected.yaml "));

    shlex::split(flags.unwrap()).unwrap()
}
