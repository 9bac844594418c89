//! The first lines of a generated file, which say how to make it again.

use std::path::Path;

use clap::ValueEnum;
use idempotency_protect::text::PROTECT_HEADING;

use super::args::Args;

pub fn lines(args: &Args) -> [String; 2] {
    let mut sources = vec![file_name(&args.file)];
    sources.extend(args.into.as_deref().map(file_name));

    [
        format!(
            "Generated from {}. Make your changes there, and run this again with --against and --output:",
            sources.join(" and ")
        ),
        format!("  idempotency envoy-snippet {}", arguments(args).join(" ")),
    ]
}

/// Whether a generated file says that it was made with `--into`, or by `protect`.
pub fn is_of_users_file(file: &[u8]) -> bool {
    let text = envoy_yaml::decode_lossy(file);
    let mut heading = text.lines().take(2);

    heading.any(|line| line.contains(" --into ") || line.contains(PROTECT_HEADING))
}

fn file_name(path: &Path) -> String {
    if path == "-" {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    }
}

/// The arguments that shape the result, in a fixed order. Those that say where it goes or what it
/// is compared with are left out: a printed result equals a written one, and no `--allow` is copied
/// into a later run.
fn arguments(args: &Args) -> Vec<String> {
    let mut line = CommandLine(vec![quoted(&args.file.to_string_lossy())]);

    line.option("--into", args.into.iter().map(|path| path.display()));
    line.option("--listener", &args.listener);
    line.option("--vouch-for", &args.vouch_for);
    line.option("--filter", &args.filter);
    line.option("--host", args.host.and_then(value_name));
    line.option("--module", &args.module);
    line.option("--topology", args.topology.and_then(value_name));
    line.option(
        "--redis",
        args.redis.iter().map(|url| without_password(url)),
    );
    line.option(
        "--store-service",
        args.store_service.as_deref().map(without_password),
    );
    line.flag("--tls", args.tls);
    line.option("--ca", &args.ca);
    line.option("--user", &args.user);
    line.option("--password-file", &args.password_file);
    line.flag("--skip-uncovered", args.skip_uncovered);

    line.flag("--whole", args.whole);
    if args.into.is_none() {
        line.option("--upstream", [without_password(&args.upstream)]);
    }
    if args.whole {
        line.option("--port", [args.port]);
        line.option("--admin-port", [args.admin_port]);
    }

    line.0
}

struct CommandLine(Vec<String>);

impl CommandLine {
    fn flag(&mut self, name: &str, is_given: bool) {
        if is_given {
            self.0.push(name.to_owned());
        }
    }

    fn option(&mut self, name: &str, values: impl IntoIterator<Item = impl ToString>) {
        for value in values {
            self.0.extend([name.to_owned(), quoted(&value.to_string())]);
        }
    }
}

fn value_name(value: impl ValueEnum) -> Option<String> {
    Some(value.to_possible_value()?.get_name().to_owned())
}

fn quoted(word: &str) -> String {
    shlex::try_quote(word).unwrap_or_default().into_owned()
}

/// Cuts a password and a query out of an address. One that has no effect is never refused for them.
fn without_password(address: &str) -> String {
    let (scheme, rest) = address.split_at(address.find("://").map_or(0, |start| start + 3));
    let (login, server) = rest.rsplit_once('@').unwrap_or(("", rest));
    let server = server.split('?').next().unwrap_or_default();

    match login.split(':').next().unwrap_or_default() {
        "" => format!("{scheme}{server}"),
        user => format!("{scheme}{user}@{server}"),
    }
}
