"""Digests and archives whose bytes depend on their content alone."""

import gzip
import hashlib
import io
import json
import pathlib
import tarfile
from collections.abc import Iterator, Mapping

ROOT = pathlib.Path(__file__).resolve().parent.parent


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def to_json(value: object) -> bytes:
    return (json.dumps(value, indent=2, ensure_ascii=False) + "\n").encode()


def files_below(folder: pathlib.Path, under: str = "") -> Iterator[tuple[str, bytes]]:
    for path in sorted(folder.rglob("*")):
        if path.is_file():
            yield f"{under}{path.relative_to(folder)}", path.read_bytes()


def mode_of(data: bytes) -> int:
    return 0o755 if data.startswith((b"\x7fELF", b"#!")) else 0o644


def tar_of(files: Mapping[str, bytes]) -> bytes:
    """A tar of these files, owned by root, at time 0."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for name, data in sorted(files.items()):
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mode = mode_of(data)
            tar.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()


def gzipped(data: bytes, level: int = 9) -> bytes:
    buffer = io.BytesIO()
    # No name and no time in the header.
    with gzip.GzipFile(filename="", fileobj=buffer, mode="wb", compresslevel=level, mtime=0) as stream:
        stream.write(data)
    return buffer.getvalue()
