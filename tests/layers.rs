//! The modules of `src/` form layers, and the crates form layers and wings. No modules import each
//! other in a circle.
//!
//! The tests read the imports from the source text, and the crates' dependencies from Cargo. The
//! core is the root package, `src/`. A wing is a folder of `crates/`, as `docs/dev/architecture.md`
//! shows them.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;
use testkit::files::{files, project, read};
use testkit::process;

/// From the bottom up. A layer may import only those before it.
const LAYERS: &[&str] = &[
    "encoding", "clock", "cas", "http", "config", "request", "record", "quota", "response",
    "metrics", "store", "exchange", "worker", "host",
];

/// The folders of `crates/`, from the bottom up. A crate may depend only on the core, and on those
/// before it.
const CRATES: &[&str] = &[
    "store/transport",
    "store/redis",
    "store/sql",
    "store/service",
    "envoy/templates",
    "envoy/yaml",
    "envoy/model",
    "envoy/mesh",
    "envoy/admin",
    "native/table",
    "native/module",
    "operate/grpc",
    "operate/verify",
    "operate/records",
    "operate/settle",
    "operate/console",
    "setup/explain",
    "setup/settings",
    "setup/check",
    "setup/check-mesh",
    "setup/add-filter",
    "setup/protect",
    "setup/run",
    "cli",
];

/// How many modules `crates/cli/src/commands/` has. The test of the subcommands would pass if it
/// recognized none, so it compares this count. Change it when you add or remove a module.
const SUBCOMMAND_MODULES: usize = 22;

const ARCHITECTURE: &str = "docs/dev/architecture.md";

/// Which folder of `crates/` uses which. `cli` may use all of them.
const ARROWS: &[(&str, &str)] = &[
    ("setup", "operate"),
    ("setup", "envoy"),
    ("setup", "store"),
    ("operate", "store"),
    ("native", "store"),
];

/// The dependencies of one crate on another for which the picture has no arrow.
const EXCEPTIONS: &[(&str, &str)] = &[
    // `text::decode`: passwords and configurations become text in the same way.
    ("envoy/yaml", "store/transport"),
    // `http::client`: every HTTP client has the same proxies and certificates.
    ("envoy/admin", "store/transport"),
    // `File` and `limits`: all that the command reads from a user has the same bounds and errors.
    ("operate/verify", "envoy/yaml"),
];

/// A path from the crate's root, such as `["store", "redis"]`.
type ModulePath = Vec<String>;

/// A file of a crate.
struct Module {
    file: PathBuf,
    path: ModulePath,
    imports: Vec<ModulePath>,
}

#[test]
fn every_module_is_in_a_layer_and_imports_only_what_is_below_it() {
    let modules = modules("src");
    let found: BTreeSet<&str> = modules
        .iter()
        .map(|module| module.path[0].as_str())
        .collect();
    assert_eq!(found, LAYERS.iter().copied().collect());

    // A path's height is the place of its first name in `LAYERS`.
    let height = |path: &ModulePath| LAYERS.iter().position(|layer| *layer == path[0]);
    let mut downward = 0;
    let mut violations = Vec::new();
    for module in &modules {
        for import in &module.imports {
            // A name that `lib.rs` re-exports is in no layer. Importing it is a violation too,
            // because it could come from a higher layer.
            if height(import).is_none() || height(import) > height(&module.path) {
                violations.push(format!(
                    "{} imports {}",
                    module.file.display(),
                    import.join("::")
                ));
            }
            downward += usize::from(height(import) < height(&module.path));
        }
    }

    assert!(
        violations.is_empty(),
        "not from a lower layer:\n{}",
        violations.join("\n")
    );
    // `src/` has more than 100 such imports, so fewer would mean that the search is broken.
    assert!(downward > 100, "only {downward} imports were found");
}

/// A subfolder counts as one module, with the imports of all its files. A folder's `mod.rs` is
/// exempt, because it both declares the other files and holds what they share.
#[test]
fn no_modules_of_a_folder_import_each_other_in_a_circle() {
    let modules = modules("src");
    // `src/` has more than 80 files, so fewer would mean that the search is broken.
    assert!(
        modules.len() > 80,
        "only {} files were found",
        modules.len()
    );

    let circles = imports_in_circles(&modules);
    assert!(circles.is_empty(), "circles:\n{}", circles.join("\n"));
}

#[test]
fn no_modules_of_a_crate_import_each_other_in_a_circle() {
    let mut circles = Vec::new();
    for name in CRATES {
        let modules = modules(&format!("crates/{name}/src"));
        assert!(!modules.is_empty(), "{name} has no module");
        circles.extend(imports_in_circles(&modules));
    }
    assert!(circles.is_empty(), "circles:\n{}", circles.join("\n"));
}

#[test]
fn no_subcommand_is_imported_by_another_or_by_what_they_share() {
    let modules = modules("crates/cli/src");
    // The subcommand of `commands::NAME::…` is `NAME`. Any other path has none.
    let subcommand = |path: &ModulePath| path.get(1).filter(|_| path[0] == "commands").cloned();

    let subcommands: BTreeSet<String> = modules
        .iter()
        .filter_map(|module| subcommand(&module.path))
        .collect();
    assert_eq!(subcommands.len(), SUBCOMMAND_MODULES);

    for module in &modules {
        let own = subcommand(&module.path);
        for imported in module.imports.iter().filter_map(subcommand) {
            let imports_another = own.as_ref() != Some(&imported);
            assert!(
                !imports_another,
                "{} must not import the subcommand {imported}",
                module.file.display()
            );
        }
    }
}

#[test]
fn every_crate_ships_and_depends_only_on_those_below_it() {
    let crates = crate_dependencies();
    let all: BTreeSet<&str> = CRATES.iter().copied().collect();

    let found: BTreeSet<&str> = crates.keys().map(String::as_str).collect();
    assert_eq!(found, all);

    // The command and the native module ship, and with them all that they use.
    let mut shipped = BTreeSet::from(["cli", "native/module"]);
    for (name, dependencies) in &crates {
        for dependency in dependencies {
            assert!(
                crate_height(dependency) < crate_height(name),
                "{name} needs {dependency}"
            );
            shipped.insert(dependency.as_str());
        }
    }

    assert_eq!(shipped, all);
}

#[test]
fn the_wings_use_each_other_only_along_the_arrows() {
    let crates = crate_dependencies();

    let mut arrows = BTreeSet::new();
    let mut without_arrow = BTreeSet::new();
    for (name, dependencies) in &crates {
        for dependency in dependencies {
            let (from, to) = (part_of(name), part_of(dependency));
            if from == to || from == "cli" {
                continue;
            }

            if ARROWS.contains(&(from, to)) {
                arrows.insert((from, to));
            } else {
                without_arrow.insert((name.as_str(), dependency.as_str()));
            }
        }
    }

    // Each exception and each arrow is needed, and no other.
    assert_eq!(without_arrow, EXCEPTIONS.iter().copied().collect());
    assert_eq!(arrows, ARROWS.iter().copied().collect());
}

#[test]
fn the_first_picture_of_the_architecture_shows_these_wings_and_arrows() {
    let page = read(ARCHITECTURE);
    let (_, rest) = page.split_once("```mermaid").unwrap();
    let (picture, _) = rest.split_once("```").unwrap();
    // A part of the picture is a line such as `ID["<b>crates/ID/</b><br>label"]`.
    let node = Regex::new(r#"(?m)^ +(\w+)\["<b>crates/(\w+)/</b><br>(.*)"\]$"#).unwrap();

    let mut labels = BTreeMap::new();
    for found in node.captures_iter(picture) {
        let (_, [id, folder, label]) = found.extract();
        assert_eq!(id, folder);
        labels.insert(id, label);
    }

    // Only arrows written as `-->` count. Those from `cli` and to the filter are written otherwise.
    let arrows: BTreeSet<(&str, &str)> = picture
        .lines()
        .filter_map(|line| line.trim().split_once(" --> "))
        .collect();

    let parts: BTreeSet<&str> = CRATES.iter().copied().map(part_of).collect();
    assert_eq!(labels.keys().copied().collect::<BTreeSet<_>>(), parts);
    for wing in parts.into_iter().filter(|part| *part != "cli") {
        let top_down = CRATES.iter().rev();
        let crates: Vec<&str> = top_down
            .filter_map(|name| name.strip_prefix(wing)?.strip_prefix('/'))
            .collect();
        assert_eq!(labels[wing], crates.join(", "), "{wing}");
    }
    assert_eq!(arrows, ARROWS.iter().copied().collect());
}

#[test]
fn check_and_add_filter_build_without_database_clients() {
    let printed = process::run(
        Command::new(env!("CARGO"))
            .args(["tree", "--offline", "--edges", "normal", "--prefix", "none"])
            .args(["-p", "idempotency-check", "-p", "idempotency-add-filter"])
            .current_dir(project("")),
    );
    let packages: BTreeSet<&str> = printed
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();

    // This shows that the tree was read at all.
    assert!(packages.contains("envoy-yaml"), "{printed}");
    for client in ["rusqlite", "libsqlite3-sys", "tokio-postgres"] {
        assert!(!packages.contains(client), "they depend on {client}");
    }
}

/// Each folder of `crates/`, with the packages of this repository that it needs to be built. The
/// core is left out, and a package outside `crates/` is named by its path.
fn crate_dependencies() -> BTreeMap<String, Vec<String>> {
    let printed = process::run(
        Command::new(env!("CARGO"))
            .args([
                "metadata",
                "--format-version",
                "1",
                "--no-deps",
                "--offline",
            ])
            .current_dir(project("")),
    );
    let metadata: Value = serde_json::from_str(&printed).unwrap();
    let root = Path::new(metadata["workspace_root"].as_str().unwrap());
    let crates_folder = root.join("crates");

    let mut crates = BTreeMap::new();
    for package in metadata["packages"].as_array().unwrap() {
        let manifest = Path::new(package["manifest_path"].as_str().unwrap());
        let Ok(name) = manifest.parent().unwrap().strip_prefix(&crates_folder) else {
            continue;
        };

        let dependencies: Vec<String> = package["dependencies"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|dependency| dependency["kind"] != "dev")
            .filter_map(|dependency| dependency["path"].as_str().map(Path::new))
            .filter(|folder| *folder != root)
            .map(|folder| folder.strip_prefix(&crates_folder).unwrap_or(folder))
            .map(|folder| folder.display().to_string())
            .collect();
        crates.insert(name.display().to_string(), dependencies);
    }

    crates
}

/// The place of a crate in [`CRATES`], counted from the bottom.
fn crate_height(name: &str) -> usize {
    CRATES
        .iter()
        .position(|layer| *layer == name)
        .unwrap_or_else(|| panic!("{name} is in no layer"))
}

/// The wing of a crate, or `cli`.
fn part_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(wing, _)| wing)
}

/// Describes the imports that form circles, or lead from one circle to another. It is empty if
/// there is no circle.
///
/// An import is an edge between two neighbours of one folder, where the two paths part. If
/// `store::redis::script` imports `store::outbox::Outbox`, the edge leads from `store::redis` to
/// `store::outbox`. If `store::outbox` also imports anything of `store::redis`, that is a circle,
/// and both imports are returned.
fn imports_in_circles(modules: &[Module]) -> Vec<String> {
    let mut edges = BTreeMap::new();
    for module in modules {
        for import in &module.imports {
            // `common` counts the names that both paths begin with. The next name of each is an end
            // of the edge. Between a module and its own parent or child, there is none.
            let common = module
                .path
                .iter()
                .zip(import)
                .take_while(|(own, other)| own == other)
                .count();
            if let (Some(from), Some(to)) = (module.path.get(..=common), import.get(..=common)) {
                edges.insert(
                    (from, to),
                    format!("{} imports {}", module.file.display(), import.join("::")),
                );
            }
        }
    }

    // An edge of a circle continues another edge, and is continued by one. Dropping all others,
    // again and again, leaves nothing unless there is a circle.
    loop {
        let (sources, targets): (BTreeSet<_>, BTreeSet<_>) = edges.keys().copied().unzip();
        let before = edges.len();
        edges.retain(|(from, to), _| targets.contains(from) && sources.contains(to));
        if edges.len() == before {
            break;
        }
    }

    edges.into_values().collect()
}

#[test]
fn imports_are_found_in_groups_and_expressions_but_not_in_comments_or_tests() {
    // This is the code of the module `x::y::z`.
    let code = "
pub mod inline {
    pub use super::i::*;
}
use super::{a::{self, B}, c as d};
use super::super::e;
// crate::comment
pub(crate) fn f() { crate::g::h(); }
#[cfg(test)]
mod tests { use crate::test; }";

    let found = imports(code, &["x", "y", "z"].map(str::to_owned));
    let found: Vec<String> = found.iter().map(|path| path.join("::")).collect();

    assert_eq!(
        found,
        [
            "x::y::z::i::*",
            "x::y::a",
            "x::y::a::B",
            "x::y::c",
            "x::e",
            "g::h"
        ]
    );
}

/// The files of a crate's `src/`, except those named `lib.rs`, `main.rs` or `tests.rs`. Test code
/// in other files counts, unless [`imports`] cuts it off.
fn modules(src: &str) -> Vec<Module> {
    let mut files = files(src, "rs");
    files.retain(|file| {
        !["lib.rs", "main.rs", "tests.rs"]
            .iter()
            .any(|name| file.ends_with(name))
    });

    let module = |file: PathBuf| {
        let stem = file.strip_prefix(src).unwrap().with_extension("");
        let names = stem.iter().map(|name| name.to_str().unwrap().to_owned());
        let path: ModulePath = names.filter(|name| name != "mod").collect();
        Module {
            imports: imports(&read(&file), &path),
            file,
            path,
        }
    };

    files.into_iter().map(module).collect()
}

/// The paths in the code of `module` that begin with `crate` or `super`, each from the crate's
/// root. All from the first inline `#[cfg(test)]` module on is ignored.
fn imports(code: &str, module: &[String]) -> Vec<ModulePath> {
    static TESTS: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"#\[cfg\(test\)\]\s*(#\[.*\]\s*)*(pub\S* )?mod \w+ \{").unwrap()
    });
    static INLINE_MODULE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"(?m)^(?:pub\S* )?mod (\w+) \{\n((?s:.*?))^\}").unwrap());
    static TOKEN: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"//.*|as \w+|\w+|::|\S").unwrap());

    let code = TESTS.split(code).next().unwrap();
    let mut found = Vec::new();
    for (_, [name, body]) in INLINE_MODULE
        .captures_iter(code)
        .map(|found| found.extract())
    {
        found.extend(imports(body, &[module, &[name.to_owned()]].concat()));
    }

    // The rest is cut into tokens, without comments and without renamings by `as`.
    let code = INLINE_MODULE.replace_all(code, "");
    let mut tokens: Vec<&str> = TOKEN.find_iter(&code).map(|token| token.as_str()).collect();
    tokens.retain(|token| !token.starts_with("//") && !token.starts_with("as "));

    let mut rest = tokens.as_slice();
    while let [_, after @ ..] = rest {
        rest = match rest {
            ["crate" | "super", "::", ..] => read_tree(rest, module.to_vec(), &mut found),
            _ => after,
        };
    }

    found
}

/// Reads a path, or a group of paths in braces, relative to `path`. Returns the tokens after it.
fn read_tree<'a>(
    tokens: &'a [&'a str],
    mut path: ModulePath,
    found: &mut Vec<ModulePath>,
) -> &'a [&'a str] {
    let (first, mut rest) = tokens.split_first().unwrap();
    match *first {
        "{" => {
            while rest[0] != "}" {
                rest = read_tree(rest, path.clone(), found);
                rest = rest.strip_prefix(&[","]).unwrap_or(rest);
            }
            return &rest[1..];
        }
        "crate" => path.clear(),
        "super" => path.truncate(path.len() - 1),
        "self" => {}
        name => path.push(name.to_owned()),
    }

    if let Some(rest) = rest.strip_prefix(&["::"]) {
        return read_tree(rest, path, found);
    }

    found.push(path);
    rest
}
