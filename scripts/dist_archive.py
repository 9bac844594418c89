"""The archives for users, with the examples and the manual at the paths that they have there."""

import argparse
import functools
import posixpath
import re
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from dist_files import ROOT, files_below, gzipped, tar_of

# The source of the small module that the examples with Redis contain.
FRAMING = "crates/envoy/templates/parts/framing.wat"

NATIVE_MODULE_FOLDER = (r"SEARCH_PATH=dist\b", "SEARCH_PATH=native/linux-$(uname -m)")

# What the examples say about the repository, and what holds in a release instead.
RELOCATIONS = [
    (r"make (build|native) && ", ""),
    (FRAMING, "examples/framing.wat"),
    (r"the project's root", "the release's root"),
    (r"\bdist/", ""),
    NATIVE_MODULE_FOLDER,
    (r'"\$\(scripts/install-envoy\.sh\)"', "/path/to/envoy"),
    (r"(?<![\w./-])(?=(envoy|deploy)/)", "examples/"),
]

# A path in a command or in backticks that a release has below examples/.
EXAMPLE_PATH = r"(?<=[ `])(envoy|deploy)/[\w./-]*"


def examples() -> Iterator[tuple[str, bytes]]:
    """The programs of the guides, and the files of envoy/ and deploy/ with the paths that they have in a release."""
    for name, data in files_below(ROOT / "examples", "examples/"):
        # A try of an example leaves these behind.
        if not re.search(r"__pycache__|\.db\b", name):
            yield name, data
    yield "examples/framing.wat", (ROOT / FRAMING).read_bytes()
    for folder in ("envoy", "deploy"):
        for name, data in files_below(ROOT / folder, f"examples/{folder}/"):
            # It is about the repository's generator, which a release lacks.
            if name == "examples/envoy/README.md":
                continue
            text = data.decode()
            for pattern, replacement in RELOCATIONS:
                text = re.sub(pattern, replacement, text)
            yield name, text.encode()


def manual(shipped: Iterable[str]) -> Iterator[tuple[str, bytes]]:
    """The users' pages. Of a link to something that the release lacks, only the text remains."""
    pages = {name: data for name, data in files_below(ROOT / "docs", "docs/") if not name.startswith("docs/dev/")}
    known = {*pages, *shipped} - {"README.md"}
    known |= {posixpath.dirname(name) for name in known}

    def relinked(link: re.Match[str], folder: str) -> str:
        text, path, anchor = link.groups()
        target = posixpath.normpath(posixpath.join(folder, path))
        found = [name for name in (target, f"examples/{target}") if name in known]
        return f"[{text}]({posixpath.relpath(found[0], folder)}{anchor})" if found else text

    def relocated(path: re.Match[str]) -> str:
        in_archive = f"examples/{path[0]}"
        return in_archive if posixpath.normpath(in_archive) in known else path[0]

    for name, data in pages.items():
        if name.endswith(".md"):
            relink = functools.partial(relinked, folder=posixpath.dirname(name))
            text = re.sub(r"\[([^][]+)\]\(([\w./-]+)((?:#[^)]*)?)\)", relink, data.decode())
            text = re.sub(EXAMPLE_PATH, relocated, text)
            data = re.sub(*NATIVE_MODULE_FOLDER, text).encode()
        yield name, data


def archives(files: dict[str, bytes], commands: Collection[str], version: str) -> Iterator[tuple[str, bytes]]:
    """For each command, one folder with that command as `idempotency`, and without the files for other machines."""
    for command in commands:
        platform = command.removeprefix("idempotency-")
        content = {
            name: data
            for name, data in files.items()
            if name not in commands and (not name.startswith("native/") or name.startswith(f"native/{platform}/"))
        }
        content["idempotency"] = files[command]
        folder = f"idempotency-{version}-{platform}"
        yield f"{folder}.tar.gz", gzipped(tar_of({f"{folder}/{name}": data for name, data in content.items()}), level=6)


def main() -> None:
    parser = argparse.ArgumentParser(description="Writes only the archive's docs/ and examples/, which need no build.")
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    if (folder / "docs").exists() or (folder / "examples").exists():
        parser.error(f"{folder} already has docs/ or examples/")

    files = dict(examples())
    files.update(dict(manual(files)))
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


if __name__ == "__main__":
    main()
