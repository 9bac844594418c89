//! The arguments of `validate --against`, and standard input on either side.

use testkit::manifests::edit;

use super::Scratch;
use crate::records::command::{run, run_with};

#[test]
fn a_finding_has_its_line_and_the_safe_way_and_can_be_allowed() {
    let old = "store: { shared_data: {} }\nrules:\n- name: pay\n  failed_ttl: 48h\n  scope: [{ header: x-a }, { header: x-b }]\n";
    let scratch = Scratch::new();
    let file = scratch.put("old.yaml", old);
    let validate = |new: &str, more: &[&str]| {
        run_with(
            &[&["validate", "-", "--against", &file], more].concat(),
            new.as_bytes(),
            |_| {},
        )
    };
    let reordered = edit(old, "x-a }, { header: x-b", "x-b }, { header: x-a");
    validate(&reordered, &[])
        .expect(
            1,
            "error[changed-scope] line 5, rules[0].scope: requests of rule pay would get another scope",
        )
        .expect(1, "list the parts in their old order");
    validate(&format!("{old}  namespace: new\n"), &[]).expect(1, "at most 48h (failed_ttl)");
    validate(&reordered, &["--allow", "changed-scope"]).expect(0, "");
    run_with(
        &["validate", &file, "--against", "-"],
        reordered.as_bytes(),
        |_| {},
    )
    .expect(1, "changed-scope");
    run(&["validate", "-", "--against", "-"]).expect(2, "standard input");
    run(&["validate", &file, "--against", "absent.yaml"]).expect(2, "absent.yaml");
}
