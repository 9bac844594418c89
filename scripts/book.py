#!/usr/bin/env python3
"""Builds docs/ into target/book/, and fails if a link in the result leads nowhere. `make book` puts mdBook on the PATH."""

import functools
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
BOOK = ROOT / "target/book"
LINK = re.compile(r"\[([^][]+)\]\(([\w./-]+)(?:#[^)]*)?\)")


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "src")
        shutil.copytree(ROOT / "scripts/book", folder, dirs_exist_ok=True)
        shutil.copytree(DOCS, source)
        for page in DOCS.rglob("*.md"):
            text = LINK.sub(functools.partial(relinked, page=page, source=source), page.read_text(encoding="utf-8"))
            (source / page.relative_to(DOCS)).write_text(text, encoding="utf-8")
        # It adds mermaid.min.js, and keeps the files that are there.
        subprocess.run(["mdbook-mermaid", "install", folder], check=True, env={**os.environ, "RUST_LOG": "warn"})
        subprocess.run(["mdbook", "build", "--dest-dir", BOOK, folder], check=True)
    if broken := list(broken_links()):
        sys.exit("\n".join(["book: these links lead nowhere:", *broken]))
    print(f"open {BOOK / 'index.html'}")


def relinked(link: re.Match[str], page: Path, source: Path) -> str:
    """A file outside docs/ comes along as plain text. Of a link to a folder, only the text remains."""
    target = (page.parent / link[2]).resolve()
    if target.is_dir():
        return link[1]
    if target == DOCS / "SUMMARY.md":
        name = "toc.html"
    elif target.is_relative_to(DOCS):
        return link[0]
    else:
        name = f"files/{target.relative_to(ROOT)}".removesuffix(".md") + ".txt"
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(target, source / name)
    return f"[{link[1]}]({os.path.relpath(DOCS / name, page.parent)})"


def broken_links() -> Iterator[str]:
    """mdBook names some anchors otherwise than GitHub, whose names tests/documents/ checks."""
    pages = {page: page.read_text(encoding="utf-8") for page in BOOK.resolve().rglob("*.html")}
    for page, html in pages.items():
        for link in re.findall(r'<a [^>]*href="([^":]+)"', html):
            path, _, anchor = unquote(link).partition("#")
            target = (page.parent / path).resolve() if path else page
            if not target.exists() or (anchor and f'id="{anchor}"' not in pages.get(target, "")):
                yield f"{page.name}: {link}"


if __name__ == "__main__":
    main()
