//! The files of the repository. Paths are relative to its root.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub fn project(path: impl AsRef<Path>) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

pub fn read(path: impl AsRef<Path>) -> String {
    let path = project(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The targets of the Makefile in `root` and of the files that it includes, each with whether `make
/// help-all` lists it.
pub fn make_targets(root: impl AsRef<Path>) -> BTreeMap<String, bool> {
    let root = root.as_ref();
    let text: String = files(root.join("dev/make"), "mk")
        .into_iter()
        .chain([root.join("Makefile")])
        .map(read)
        .collect();
    let names = text
        .lines()
        .filter_map(|line| line.strip_prefix(".PHONY: "))
        .filter(|name| !name.starts_with('$'));
    let is_listed = |name: &str| {
        text.lines()
            .any(|line| line.starts_with(&format!("{name}:")) && line.contains(" ## "))
    };
    names
        .map(|name| (name.to_owned(), is_listed(name)))
        .collect()
}

/// The files with this extension at or below `path`, in order. Hidden and built ones are left out.
pub fn files(path: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let path = path.as_ref();
    if !project(path).is_dir() {
        return Vec::from_iter(
            path.extension()
                .filter(|own| *own == extension)
                .map(|_| path.to_owned()),
        );
    }
    let entries = std::fs::read_dir(project(path)).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    let built = ["target", "dist", "node_modules", "artifacts"];
    names.retain(|name| !name.starts_with('.') && !built.contains(&name.as_str()));
    names.sort();
    names
        .iter()
        .flat_map(|name| files(path.join(name), extension))
        .collect()
}

/// Writes a file that can be executed.
pub fn write_program(path: &Path, text: &str) {
    use std::os::unix::fs::PermissionsExt as _;

    std::fs::write(path, text).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
}

/// The sample bootstrap of the guide to one's own Envoy.
pub fn sample_bootstrap() -> String {
    yaml_after("docs/deploy/envoy.md", "<!-- test/own: save envoy.yaml -->")
}

/// The field `rules` with the manual's rule for payments, which is enforced.
pub fn payment_rules() -> String {
    let mark = "<!-- test: save idempotency.yaml -->";
    let file = yaml_after("docs/reference/keys.md", mark);

    file[file.find("rules:").unwrap()..].to_owned()
}

/// The first block of YAML after this text of a page.
pub fn yaml_after(page: &str, text: &str) -> String {
    let content = read(page);
    let (_, rest) = content
        .split_once(text)
        .unwrap_or_else(|| panic!("{page} lacks {text}"));
    let (_, rest) = rest.split_once("```yaml\n").unwrap();
    let (block, _) = rest.split_once("```").unwrap();

    block.to_owned()
}
