"""Asks cargo-deny whether deny.toml allows a licence.

cargo-deny can walk the dependencies itself, but 0.19 overlooks `futures-io`, which the command links. So it is asked about
each licence of the crates in the bills of materials.
"""

import json
import pathlib
import subprocess
import sys
import tempfile

from dist_files import ROOT


def is_allowed(expression: str) -> bool:
    """cargo-deny judges only crates, so it gets an empty one under this SPDX expression. It prints why it refuses."""
    tool = subprocess.run([ROOT / "scripts/tool.sh", "cargo-deny"], stdout=subprocess.PIPE, text=True, check=False)
    if tool.returncode != 0:
        sys.exit("dist: the check of the licences needs cargo-deny")
    with tempfile.TemporaryDirectory() as folder:
        manifest = pathlib.Path(folder, "Cargo.toml")
        package = f'[package]\nname = "example"\nedition = "2024"\nlicense = {json.dumps(expression)}\n'
        manifest.write_text(package + '[lib]\npath = "lib.rs"\n[workspace]\n', encoding="utf-8")
        manifest.with_name("lib.rs").touch()
        command = [f"{tool.stdout.strip()}/cargo-deny", "--offline", f"--manifest-path={manifest}"]
        command += ["check", f"--config={ROOT / 'dev/deny.toml'}", "licenses"]
        return subprocess.run(command, cwd=ROOT, stdout=subprocess.DEVNULL, check=False).returncode == 0
