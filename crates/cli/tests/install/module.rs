//! `idempotency module`, which writes the Wasm module that the command contains.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use testkit::Wasm;
use testkit::cli::{command, run_in};
use testkit::exit;

#[test]
fn module_writes_the_built_module_and_overwrites_no_other_kind_of_file() {
    let built = fs::read(Wasm::Dist.path()).unwrap();
    // With `-`, the module goes to standard output.
    assert!(command(&["module", "-"]).output().unwrap().stdout == built);

    let folder = tempfile::tempdir().unwrap();
    assert_writes_a_new_file_and_replaces_a_module(folder.path(), &built);
    assert_refuses_another_file_a_folder_and_a_missing_folder(folder.path());

    // Only the two modules and the YAML file are there, and no temporary file.
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
}

fn assert_writes_a_new_file_and_replaces_a_module(folder: &Path, built: &[u8]) {
    let at = |name| folder.join(name);
    // These eight bytes begin every Wasm module.
    fs::write(at("old.wasm"), b"\0asm\x01\0\0\0").unwrap();
    for name in ["new.wasm", "old.wasm"] {
        let report = run_in(folder, &["module", name, "--json"])
            .expect(0, "")
            .json();
        assert!(fs::read(at(name)).unwrap() == built, "{name}");
        assert_eq!(
            fs::metadata(at(name)).unwrap().permissions().mode() & 0o777,
            0o644
        );
        assert_eq!(report["bytes"], built.len());
    }
}

fn assert_refuses_another_file_a_folder_and_a_missing_folder(folder: &Path) {
    let at = |name| folder.join(name);
    fs::write(at("idempotency.yaml"), "rules: []").unwrap();
    run_in(folder, &["module", "idempotency.yaml"]).expect(exit::USAGE, "is not a Wasm module");
    assert_eq!(
        fs::read_to_string(at("idempotency.yaml")).unwrap(),
        "rules: []"
    );
    run_in(folder, &["module", "."]).expect(exit::USAGE, "is not a Wasm module");
    run_in(folder, &["module", "absent/new.wasm"]).expect(exit::USAGE, "absent/new.wasm: ");
}
