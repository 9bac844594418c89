//! Checks the credentials for Redis, which Envoy sends byte for byte.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use idempotency_manifest::{File, Group, Node, Set, Span, limits};

use crate::codes::Code;
use crate::report::Report;

pub fn check(set: &Set, group: &Group, report: &mut Report) {
    for cluster in &group.manifest.clusters {
        let Some(file) = set.files.get(group.holder(&cluster.path, Span::NONE)) else { continue };
        let path = ["typed_extension_protocol_options", "envoy.filters.network.redis_proxy"];
        let Some((_, options)) = cluster.node.at(&path).and_then(Node::typed) else { continue };
        for holder in std::iter::once(options).chain(options.list("credentials")) {
            for name in ["auth_username", "auth_password"] {
                let Some(source) = holder.get(name) else { continue };
                // Only a warning, because Envoy may run in another environment.
                if let Some(variable) = source.text_of("environment_variable")
                    && let Some(flaw) =
                        std::env::var_os(variable).and_then(|it| flaw_of(it.as_encoded_bytes()))
                {
                    report.warn(
                        Code::RedisPassword,
                        (&cluster.path, source.span()),
                        format!(
                            "{name}: {variable} {flaw} here, which Envoy would send too: Redis refuses it"
                        ),
                        "set the variable without it",
                    );
                }
                let Some(flaw) = content(file, source).as_deref().and_then(flaw_of) else { continue };
                report.error(
                    Code::RedisPassword,
                    (&cluster.path, source.span()),
                    format!(
                        "{name}: {} {flaw}, which Envoy sends too: Redis refuses it, and every covered request gets 503",
                        source.text_of("filename").unwrap_or("the value")
                    ),
                    "write it with printf %s, not with echo or an editor",
                );
            }
        }
    }
}

/// The bytes of a `DataSource`. A file that can't be read here is often one of a container.
fn content(file: &File, source: &Node) -> Option<Vec<u8>> {
    if let Some(path) = source.text_of("filename") {
        return limits::read(&file.beside(path)?).ok();
    }
    let text = source.text_of("inline_string").map(|text| text.as_bytes().to_vec());
    text.or_else(|| BASE64_STANDARD.decode(source.text_of("inline_bytes")?).ok())
}

fn flaw_of(content: &[u8]) -> Option<&'static str> {
    match content {
        [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] => Some("begins with a byte order mark"),
        [.., b'\n' | b'\r'] => Some("ends with a newline"),
        _ => None,
    }
}
