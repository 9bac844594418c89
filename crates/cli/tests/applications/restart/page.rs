//! The blocks of code that docs/operate/restart.md ("the page") and its two reference pages show,
//! and the files that they name.

use std::net::SocketAddr;

use testkit::files::read;

use crate::command::replaced;
use crate::restart::front::Front;

pub const PATH: &str = "docs/operate/restart.md";
const REFERENCE: [&str; 2] = ["docs/reference/execution.md", "docs/reference/proxies.md"];
pub const SCRIPT: &str = "deploy/restart/restart-service.sh";
pub const DROP_IN: &str = "deploy/restart/pause-payments.conf";

/// The page's address of Envoy's admin interface, which the tests replace.
pub const ADMIN: &str = "127.0.0.1:9901";
/// The same in the calls of the script.
const ADMIN_SOCKET: &str = "unix:/run/envoy-idempotency/admin.sock";
/// The page's address of the service, which the tests replace.
pub const SERVICE: &str = "127.0.0.1:3000";

/// Returns the block that follows `<!-- restart: NAME -->`.
pub fn block(name: &str) -> String {
    let pages = read(PATH) + &REFERENCE.map(read).concat();
    let (_, rest) = pages
        .split_once(&format!("<!-- restart: {name} -->\n```"))
        .unwrap();
    let (_language, rest) = rest.split_once('\n').unwrap();
    let (code, _) = rest.split_once("```").unwrap();

    code.to_owned()
}

/// Returns a block that calls the script, as the reader with this front would type it.
pub fn command_for(name: &str, front: &Front) -> String {
    let admin = format!("http://{}", front.admin());
    let command = replaced(&block(name), &[(ADMIN_SOCKET, &admin)]);

    if front.is_run() {
        replaced(&command, &[("--cluster shop", "")])
    } else {
        command
    }
}

/// Returns the page's restart through the script, for a service that answers at `service`.
pub fn restart_command(front: &Front, service: SocketAddr) -> String {
    replaced(
        &command_for("script", front),
        &[(SERVICE, &service.to_string())],
    )
}
