//! `idempotency module`, which writes the Wasm module that the command contains.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use testkit::Wasm;
use testkit::cli::{command, run_in};
use testkit::exit;

#[test]
fn the_module_is_that_of_make_build_and_replaces_only_a_module() {
    let built = fs::read(Wasm::Dist.path()).unwrap();
    assert!(command(&["module", "-"]).output().unwrap().stdout == built);

    // It writes a new file, and replaces one that begins as a Wasm module does.
    let folder = tempfile::tempdir().unwrap();
    let at = |name| folder.path().join(name);
    fs::write(at("old.wasm"), b"\0asm\x01\0\0\0").unwrap();
    for name in ["new.wasm", "old.wasm"] {
        let report = run_in(folder.path(), &["module", name, "--json"])
            .expect(0, "")
            .json();
        assert!(fs::read(at(name)).unwrap() == built, "{name}");
        assert_eq!(
            fs::metadata(at(name)).unwrap().permissions().mode() & 0o777,
            0o644
        );
        assert_eq!(report["bytes"], built.len());
    }

    // It replaces neither another file nor a folder, and creates no folder.
    fs::write(at("idempotency.yaml"), "rules: []").unwrap();
    run_in(folder.path(), &["module", "idempotency.yaml"])
        .expect(exit::USAGE, "is not a Wasm module");
    assert_eq!(
        fs::read_to_string(at("idempotency.yaml")).unwrap(),
        "rules: []"
    );
    run_in(folder.path(), &["module", "."]).expect(exit::USAGE, "is not a Wasm module");
    run_in(folder.path(), &["module", "absent/new.wasm"]).expect(exit::USAGE, "absent/new.wasm: ");
    // Only the two modules and the YAML file are there, and no temporary file.
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
}
