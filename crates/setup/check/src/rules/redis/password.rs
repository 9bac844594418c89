//! Checks the credentials for Redis, which Envoy sends byte for byte.

use envoy_model::envoy::{Cluster, DataSource};
use envoy_yaml::{File, Group, Set, Span, limits};

use crate::codes::Code;
use crate::report::Report;

/// Reports Redis credentials that begin with a byte order mark or end with a newline. It reads the
/// files and environment variables that they name on this machine.
pub fn check(set: &Set, group: &Group, report: &mut Report) {
    let mut configs = group
        .manifest
        .filters
        .iter()
        .filter_map(|filter| idempotency::config::load(&filter.plugin.json).ok());
    if !configs.any(|config| config.redis().is_some()) {
        return;
    }

    for cluster in Cluster::all(&group.manifest) {
        let Some(file) = set.files.get(group.holder(cluster.path(), Span::NONE)) else {
            continue;
        };

        for (name, source) in cluster.redis_credentials() {
            // Only a warning, because Envoy may run in another environment.
            if let Some(variable) = source.environment_variable()
                && let Some(flaw) =
                    std::env::var_os(variable).and_then(|value| find_flaw(value.as_encoded_bytes()))
            {
                report.warn(
                    Code::RedisPassword,
                    (cluster.path(), source.span()),
                    format!("{name}: {variable} {flaw} here, which Envoy would send too: Redis refuses it"),
                    "set the variable without it",
                );
            }

            let Some(flaw) = read_bytes(file, source).as_deref().and_then(find_flaw) else {
                continue;
            };
            report.error(
                Code::RedisPassword,
                (cluster.path(), source.span()),
                format!(
                    "{name}: {} {flaw}, which Envoy sends too: Redis refuses it, and every covered request gets 503",
                    source.filename().unwrap_or("the value")
                ),
                "write it with printf %s, not with echo or an editor",
            );
        }
    }
}

/// Reads the bytes of a `DataSource`. `None` if its file can't be read here, which is no fault: the
/// path is often that of a container.
fn read_bytes(file: &File, source: DataSource<'_>) -> Option<Vec<u8>> {
    if let Some(path) = source.filename() {
        return limits::read(&file.beside(path)?).ok();
    }
    source.inline_content()
}

fn find_flaw(content: &[u8]) -> Option<&'static str> {
    match content {
        [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            Some("begins with a byte order mark")
        }
        [.., b'\n' | b'\r'] => Some("ends with a newline"),
        _ => None,
    }
}
