//! Checks the properties of `make fuzz` on every input under `dev/fuzz/corpus/`, and on its truncations
//! and single-byte mutations.
//!
//! A property's name in `TARGETS` is also the name of its fuzz target and of its folder of inputs.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "clippy.toml allows them only inside test functions"
)]

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use properties::TARGETS;
use testkit::files::{project, read};

/// The names in a folder, without extensions.
fn names(folder: &Path) -> BTreeSet<String> {
    let stem = |path: PathBuf| path.file_stem().and_then(OsStr::to_str).unwrap().to_owned();
    fs::read_dir(folder)
        .unwrap()
        .map(|entry| stem(entry.unwrap().path()))
        .collect()
}

/// Each file is an input, except that a `.hex` file has one in each line.
fn inputs(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let mut inputs = Vec::new();
    for file in fs::read_dir(project("dev/fuzz/corpus").join(target)).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "hex") {
            inputs.extend(
                read(&path)
                    .lines()
                    .map(|line| (path.clone(), hex::decode(line).unwrap())),
            );
        } else {
            inputs.push((path.clone(), fs::read(path).unwrap()));
        }
    }
    inputs
}

#[test]
fn every_property_has_its_target_and_its_corpus() {
    let targets: BTreeSet<String> = TARGETS.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(names(&project("dev/fuzz/fuzz_targets")), targets);
    assert_eq!(names(&project("dev/fuzz/corpus")), targets);
    for target in &targets {
        let text = read(format!("dev/fuzz/fuzz_targets/{target}.rs"));
        assert!(
            text.contains(&format!("properties::{target}(data)")),
            "{target}"
        );
        assert!(inputs(target).len() >= 5, "{target}");
    }
}

#[test]
fn every_input_of_the_corpus_keeps_its_property() {
    let mut broken = Vec::new();
    for (target, property) in TARGETS {
        for (path, bytes) in inputs(target) {
            broken.extend(run(property, &bytes, &path));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Runs a property and describes any failure and its input.
fn run(property: fn(&[u8]), bytes: &[u8], path: &Path) -> Option<String> {
    let panic = catch_unwind(AssertUnwindSafe(|| property(bytes))).err()?;
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("a panic");
    Some(format!(
        "{}: {}\n  {text}",
        path.display(),
        bytes.escape_ascii()
    ))
}

/// `make test` leaves these tests to `make test-rest`, because of their sizes.
mod large {
    use super::*;

    /// A copy with one to three changes: a cut, a byte inserted, removed or replaced, or a flipped
    /// bit. `draw(n)` gives a random number below `n`.
    fn neighbour(bytes: &[u8], mut draw: impl FnMut(usize) -> usize) -> Vec<u8> {
        const SPECIAL: &[u8] = b"\0\xff\r\n\t \"\\,;:=&?%$*+-019az{}[]";

        let mut other = bytes.to_vec();
        for _ in 0..=draw(3) {
            let at = draw(other.len());
            let special = SPECIAL[draw(SPECIAL.len())];
            match draw(5) {
                0 => other.truncate(at),
                1 => other.insert(at, special),
                2 if !other.is_empty() => drop(other.remove(at)),
                3 if !other.is_empty() => other[at] = special,
                _ if !other.is_empty() => other[at] ^= 1 << draw(8),
                _ => {}
            }
        }
        other
    }

    /// The seed is fixed, so each run checks the same neighbours.
    #[test]
    fn neighbours_of_the_corpus_keep_its_properties() {
        let mut broken = Vec::new();
        for (target, property) in TARGETS {
            let mut random = simulation::Rng::new(1);
            let mut draw = |below: usize| random.below(below.max(1));
            let inputs = inputs(target);
            // A property gets at most 2,000 neighbours, and an input at most 60.
            let neighbours = (2_000 / inputs.len()).min(60);
            for (path, bytes) in inputs {
                for _ in 0..neighbours {
                    let other = neighbour(&bytes, &mut draw);
                    broken.extend(run(property, &other, &path));
                }
            }
        }
        assert!(broken.is_empty(), "{}", broken.join("\n"));
    }
}
