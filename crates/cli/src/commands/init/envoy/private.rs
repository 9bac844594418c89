//! What keeps other local users away from a new set-up: the socket of the admin interface, and the
//! token of the store service.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use envoy_templates::admin_address::AdminAddress;
use envoy_templates::starter::RunSetting;
use envoy_yaml::Node;
use idempotency_console::Token;
use idempotency_protect::folder::token::command_to_create;
use serde_json::json;

use crate::config_file::NAME;
use crate::exit::Failure;

const SOCKET: &str = "admin.sock";
const TOKEN_SETTING: &str = "store_token_file";
const TOKEN_FILE: &str = "store-token";

/// The setting `admin` for the file `settings`.
pub fn admin_setting(settings: &Path) -> RunSetting {
    RunSetting::new(
        "admin",
        json!(AdminAddress::Socket(own_name(settings, SOCKET)).to_string()),
        "The socket of Envoy's admin interface, which you need to drain Envoy at a stop. Only Envoy's user and\n\
         root can use it. To let Prometheus read the metrics, pass --admin-listen to `idempotency run`.",
    )
}

/// The setting `store_token_file` for the file `settings`.
pub fn token_setting(settings: &Path) -> RunSetting {
    RunSetting::new(
        TOKEN_SETTING,
        json!(own_name(settings, TOKEN_FILE)),
        "The store service answers only those who have the token in this file. Keep the file private, and out of Git.",
    )
}

/// Creates the token that the new `yaml` of the file `settings` names, if any. An existing file
/// stays, because a running Envoy may use it.
pub fn write_token(settings: &Path, yaml: &str) -> Result<(), Failure> {
    let documents = Node::parse_all(yaml).unwrap_or_default();
    let section = documents.first().and_then(|top| top.get("envoy"));
    let Some(name) = section.and_then(|section| section.text_field(TOKEN_SETTING)) else {
        return Ok(());
    };

    let file = settings.with_file_name(name);
    match create_token(&file) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(Failure::usage(format!(
            "{}: {error}\n  -> create the store service's token with `{}`",
            file.display(),
            command_to_create(&file)
        ))),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn create_token(path: &Path) -> io::Result<()> {
    let token = Token::random()?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;

    writeln!(file, "{}", token.as_str())
}

/// The settings of several environments can share a folder, but neither a socket nor a token.
fn own_name(settings: &Path, usual: &str) -> String {
    if settings.ends_with(NAME) || settings == Path::new("-") {
        return usual.to_owned();
    }

    let environment = settings.file_stem().unwrap_or_default().display();
    format!("{environment}-{usual}")
}
