"""Makes a stub for each former page in redirects.txt: in Markdown for the archive, and in HTML for the book.

A heading that has left a page which still exists gets a redirect in the book only.
"""

import posixpath
import re
import sys
from collections.abc import Iterator
from pathlib import Path

TABLE = Path(__file__).resolve().with_suffix(".txt")
DOCS = TABLE.parent.parent / "docs"
PLACE = re.compile(r"([\w-]+/)*[\w-]+\.md(#[\w-]+)?")

# The new places for each anchor of a former page. The anchor "" stands for the page itself.
Sections = dict[str, list[str]]

# mdBook's own redirects have one target, but a page that was split must let its reader choose.
HTML_STUB = """<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<title>Moved</title>
{sections}
<script>
const section = document.getElementById(location.hash.slice(1)) ?? document.querySelector("section");
const links = section.querySelectorAll("a");
if (links.length === 1) location.replace(links[0].href);
</script>
</html>
"""


def markdown_stubs() -> Iterator[tuple[str, str]]:
    """The path below docs/ and the text of each stub."""
    for page, sections in former_pages().items():
        parts = []
        for anchor, places in sorted(sections.items()):
            heading = f"## {anchor}" if anchor else "# Moved"
            links = [f"[{place}]({link_to(place, page)})" for place in places]
            parts.append(f"{heading}\n\nSee {' or '.join(links)}.\n")
        yield page, "\n".join(parts)


def html_stubs() -> Iterator[tuple[str, str]]:
    """The path in the book and the text of each stub."""
    for page, sections in former_pages().items():
        parts = []
        for anchor, places in sorted(sections.items()):
            opening = f'<section id="{anchor}"><h2>{anchor}</h2>' if anchor else "<section><h1>Moved</h1>"
            links = [f'<a href="{link_to(place, page)}">{place}</a>' for place in map(in_book, places)]
            parts.append(f"{opening}<p>See {' or '.join(links)}.</p></section>")
        yield in_book(page), HTML_STUB.format(sections="\n".join(parts))


def former_pages() -> dict[str, Sections]:
    return {page: sections for page, sections in read_table().items() if not (DOCS / page).exists()}


def moved_headings() -> Iterator[tuple[str, str]]:
    """The old and the new place in the book of each heading that has left a page which still exists."""
    for page, sections in read_table().items():
        if (DOCS / page).exists():
            for anchor, places in sections.items():
                yield in_book(f"{page}#{anchor}"), in_book(places[0])


def in_book(place: str) -> str:
    return place.replace(".md", ".html")


def link_to(place: str, page: str) -> str:
    return posixpath.relpath(place, posixpath.dirname(page) or ".")


def read_table() -> dict[str, Sections]:
    """The sections of each page in the table. A mistake in the table ends the program."""
    pages: dict[str, Sections] = {}
    for number, line in enumerate(TABLE.read_text(encoding="utf-8").splitlines(), start=1):
        words = line.split()
        if not words or line.startswith("#"):
            continue

        here = f"{TABLE}:{number}"
        if len(words) != 2 or not all(map(PLACE.fullmatch, words)):
            sys.exit(f"{here}: expected an old and a new place, each as PAGE.md or PAGE.md#ANCHOR")

        old, new = words
        page, _, anchor = old.partition("#")
        page_exists = (DOCS / page).exists()
        if page_exists and not anchor:
            sys.exit(f"{here}: docs/{page} exists, and a stub would replace it")
        if page_exists and anchor in pages.get(page, {}):
            sys.exit(f"{here}: a heading of an existing page can have only one new place")
        if not page_exists and anchor and page not in pages:
            sys.exit(f"{here}: a row for {page} itself must come first")
        if not (DOCS / new.partition("#")[0]).is_file():
            sys.exit(f"{here}: docs/{new} doesn't exist")

        pages.setdefault(page, {}).setdefault(anchor, []).append(new)
    return pages
