#!/usr/bin/env python3
"""Packs a release from a built module and command: archives, wheels, image layouts, chart, bills of materials, licences, dashboard, alerts, checksums.

    scripts/dist.py pack --wasm dist/idempotency.wasm --out dist [--commands FOLDER [--certifi FOLDER]] [--native FOLDER] [--schema FILE] [--add FOLDER] [--runbooks https://…/runbooks]
    scripts/dist.py images --wasm dist/idempotency.wasm --out dist/images --commands FOLDER --certifi FOLDER      only what the chart needs
    scripts/dist.py licence 'MIT OR Apache-2.0'      exit status 0 if the release may carry it
    scripts/dist.py check-licences      exit status 0 if it may carry all its crates

Needs Python 3.15 and cargo, and micromamba to install cargo-deny for the last two.
The same inputs give the same bytes: no time, user or path goes in.
"""

import argparse
import json
import pathlib
import re
import shutil
import subprocess
import sys
import uuid

from dist_archive import archives, examples, manual
from dist_chart import packaged_chart
from dist_files import ROOT, files_below, mode_of, sha256, to_json
from dist_images import Layout, command_image, module_image
from dist_licences import is_allowed
from dist_wheel import wheels

MODULE = ("envoy-idempotency", ["wasm32-wasip1"])
NATIVE = ("idempotency-native", ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"])
COMMAND = ("idempotency-cli", ["x86_64-unknown-linux-musl", "aarch64-unknown-linux-musl"])


# --- licences -------------------------------------------------------------------------------------------------------


def spdx(expression):
    """An SPDX expression as cargo gives it: `/` is how OR was once written."""
    return re.sub(r"\s*/\s*", " OR ", expression.strip())


def check_licences() -> None:
    """Covers every crate of the three bills of materials, also those that only the compiler runs."""
    crates: dict[str, set[str]] = {}
    for part in (MODULE, NATIVE, COMMAND):
        dependencies = Dependencies(*part)
        for package in dependencies.sorted(dependencies.all):
            crates.setdefault(package["license"] or "", set()).add(f"{package['name']} {package['version']}")
    for expression, names in crates.items():
        if not is_allowed(expression):
            sys.exit(f"dist: deny.toml doesn't allow {expression!r}, the licence of {', '.join(sorted(names))}")


def licence_files(package):
    """The texts that a crate ships, by name."""
    folder = pathlib.Path(package["manifest_path"]).parent
    wanted = re.compile(r"(LICEN[CS]E|COPYING|UNLICENSE|NOTICE)", re.IGNORECASE)
    # A crate that wraps a library of C may have the text only in that library's folder.
    for pattern in ("*", "*/*"):
        found = [path for path in sorted(folder.glob(pattern)) if wanted.match(path.name) and path.is_file()]
        if found:
            return found
    return []


# --- dependencies ---------------------------------------------------------------------------------------------------


class Dependencies:
    """The crates that a package is built from on these targets, out of Cargo.lock."""

    def __init__(self, name, targets):
        platforms = [argument for target in targets for argument in ("--filter-platform", target)]
        command = ["cargo", "metadata", "--locked", "--format-version", "1", *platforms]
        metadata = json.loads(subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout)
        self.packages = {package["id"]: package for package in metadata["packages"]}
        self.nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
        [self.root] = [package["id"] for package in metadata["packages"] if package["name"] == name and not package["source"]]
        self.checksums = self._checksums()
        # Procedural macros and build scripts run in the compiler; they and what only they use are not linked.
        self.unused = set()
        linked = self._reach(lambda package, kind: kind is None and not self._is_macro(package))
        # The metadata have the features that the tests ask for, and with them crates that are not linked.
        tree = self._tree(name, targets)
        self.unused = {each for each in linked if self._named(each) not in tree}
        self.linked = linked - self.unused
        self.all = self._reach(lambda package, kind: kind in (None, "build"))

    @staticmethod
    def _tree(name, targets):
        platforms = [argument for target in targets for argument in ("--target", target)]
        command = ["cargo", "tree", "--locked", "--package", name, *platforms]
        command += ["--edges", "normal", "--prefix", "none", "--format", "{p}"]
        lines = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
        return {tuple(line.split(" ")[:2]) for line in lines if line}

    def _named(self, package):
        return self.packages[package]["name"], "v" + self.packages[package]["version"]

    @staticmethod
    def _is_macro(package):
        return any("proc-macro" in target["kind"] for target in package["targets"])

    @staticmethod
    def _checksums():
        found = {}
        name = version = None
        for line in (ROOT / "Cargo.lock").read_text().splitlines():
            field = re.fullmatch(r'(name|version|checksum) = "(.*)"', line)
            if field and field[1] == "name":
                name = field[2]
            elif field and field[1] == "version":
                version = field[2]
            elif field:
                found[name, version] = field[2]
        return found

    def edges(self, package, follows):
        for dependency in self.nodes[package]["deps"]:
            if dependency["pkg"] in self.unused:
                continue
            target = self.packages[dependency["pkg"]]
            if any(follows(target, kind["kind"]) for kind in dependency["dep_kinds"]):
                yield dependency["pkg"]

    def _reach(self, follows):
        seen, todo = set(), [self.root]
        while todo:
            package = todo.pop()
            if package not in seen:
                seen.add(package)
                todo.extend(self.edges(package, follows))
        return seen

    def sorted(self, ids):
        """Without the project itself."""
        packages = [self.packages[each] for each in ids if each != self.root]
        return sorted(packages, key=lambda package: (package["name"], package["version"]))

    @property
    def project(self):
        return self.packages[self.root]


def purl(package):
    return f"pkg:cargo/{package['name']}@{package['version']}"


def bill_of_materials(dependencies, kind, files):
    """CycloneDX 1.5, of the files that were built. What the compiler alone runs has the scope `excluded`."""
    project = dependencies.project

    def component(package):
        described = {
            "type": "library",
            "bom-ref": purl(package),
            "name": package["name"],
            "version": package["version"],
            "scope": "required" if package["id"] in dependencies.linked else "excluded",
            "licenses": [{"expression": spdx(package["license"])}],
            "purl": purl(package),
        }
        checksum = dependencies.checksums.get((package["name"], package["version"]))
        if checksum:
            described["hashes"] = [{"alg": "SHA-256", "content": checksum}]
        if package.get("repository"):
            described["externalReferences"] = [{"type": "vcs", "url": package["repository"]}]
        return described

    packages = dependencies.sorted(dependencies.all)
    edges = [
        {
            "ref": purl(package),
            "dependsOn": sorted(
                purl(dependencies.packages[each])
                for each in dependencies.edges(package["id"], lambda _, kind: kind in (None, "build"))
            ),
        }
        for package in [project, *packages]
    ]
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        # Of the files' digests, so that the same files have the same number.
        "serialNumber": f"urn:uuid:{uuid.uuid5(uuid.NAMESPACE_OID, ' '.join(map(sha256, files.values())))}",
        "version": 1,
        "metadata": {
            "component": {
                "type": kind,
                "bom-ref": purl(project),
                "name": project["name"],
                "version": project["version"],
                "description": project["description"],
                "licenses": [{"expression": spdx(project["license"])}],
                "purl": purl(project),
                "components": [
                    {"type": "file", "name": name, "hashes": [{"alg": "SHA-256", "content": sha256(data)}]}
                    for name, data in files.items()
                ],
            }
        },
        "components": [component(package) for package in packages],
        "dependencies": edges,
    }


def third_party_licences(parts, musl):
    """Every text of every crate in the parts of a release, each text once."""
    texts = {}
    written = []
    for title, dependencies in parts.items():
        listed = []
        packages = dependencies.sorted(dependencies.all)
        for package in packages:
            named = f"{package['name']} {package['version']}"
            # The project's own crates are under its LICENSE.
            if package["id"] not in dependencies.linked or not package["source"]:
                continue
            # The crates of one repository may ship their common text only once.
            kin = [
                other
                for other in packages
                if other["repository"] and all(other[name] == package[name] for name in ("repository", "license"))
            ]
            files = next(filter(None, map(licence_files, [package, *kin])), None)
            if not files:
                sys.exit(f"dist: {named} ships no licence text")
            listed.append(f"{named}: {spdx(package['license'])}")
            for path in files:
                text = path.read_text(encoding="utf-8").replace("\r\n", "\n").strip()
                users = texts.setdefault(text, [])
                if f"{named} ({path.name})" not in users:
                    users.append(f"{named} ({path.name})")
        written.append(f"The crates that {title} is made of, with their licences:\n\n" + "\n".join(listed) + "\n")
    written.append(
        "Rust's standard library is linked in as well, in the module with wasi-libc: MIT OR Apache-2.0, with the notices in\n"
        "COPYRIGHT-library.html of the Rust distribution.\n"
    )
    if musl:
        texts[musl.decode().strip()] = ["musl (COPYRIGHT), in the command"]
    bar = "=" * 100
    written += [f"{bar}\n" + "\n".join(users) + f"\n{bar}\n\n{text}\n" for text, users in texts.items()]
    return "\n".join(written).encode()


# --- the rest -------------------------------------------------------------------------------------------------------


def release_notes(version):
    """The version's part of CHANGELOG.md, or what is not released yet."""
    sections = re.split(r"^## ", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), flags=re.MULTILINE)[1:]
    titled = {section.split("\n", 1)[0].strip(): section for section in sections}
    for title, section in titled.items():
        if re.match(rf"\[?{re.escape(version)}\]?(\s|$)", title):
            return ("## " + section).rstrip().encode() + b"\n"
    if "Unreleased" in titled:
        return ("## " + titled["Unreleased"]).rstrip().encode() + b"\n"
    sys.exit(f"dist: CHANGELOG.md has neither {version} nor Unreleased")


def observability(runbooks):
    """The files of the folder; the links to runbooks lead to where they are published."""
    for path in sorted((ROOT / "observability").iterdir()):
        text = path.read_text(encoding="utf-8")
        if runbooks:
            text = text.replace("docs/runbooks/", f"{runbooks.rstrip('/')}/")
        if not path.name.endswith("_test.yaml"):
            yield f"observability/{path.name}", text.encode()


def read_module(path: pathlib.Path) -> bytes:
    wasm = path.read_bytes()
    if not wasm.startswith(b"\0asm"):
        sys.exit(f"dist: {path} is not a WebAssembly module")
    return wasm


def chart(images: dict[str, Layout]) -> dict[str, bytes]:
    """The chart's archive, with the digests of these images."""
    sections = {"image": "module", "command-image": "store"}
    digests = {sections[folder]: image.digest for folder, image in images.items()}
    name = f"envoy-idempotency-{images['image'].version}.tgz"
    return {name: packaged_chart(ROOT / "deploy/helm/envoy-idempotency", digests)}


def image_files(images: dict[str, Layout]) -> dict[str, bytes]:
    return {f"{folder}/{name}": data for folder, image in images.items() for name, data in image.files.items()}


def write(files: dict[str, bytes], out: pathlib.Path) -> None:
    for name, data in files.items():
        path = out / name
        path.parent.mkdir(parents=True, exist_ok=True)
        # What is used while it is packed (the module) is not touched where it is right.
        if not path.exists() or path.read_bytes() != data:
            path.write_bytes(data)
        path.chmod(mode_of(data))


def pack_images(options: argparse.Namespace) -> None:
    module, command = Dependencies(*MODULE), Dependencies(*COMMAND)
    commands = dict(files_below(options.commands))
    musl = commands.pop("musl-COPYRIGHT", None)
    licences = {
        "LICENSE": (ROOT / "LICENSE").read_bytes(),
        "THIRD-PARTY-LICENSES.txt": third_party_licences({"idempotency.wasm": module, "the command": command}, musl),
    }
    images = {
        "image": module_image(read_module(options.wasm), module.project),
        "command-image": command_image(commands, options.certifi, licences, command.project),
    }
    archive = chart(images)
    for folder, image in images.items():
        # The blobs of an earlier build have other names.
        shutil.rmtree(options.out / folder, ignore_errors=True)
        print(f"{options.out / folder}  {image.digest}")
    write({**image_files(images), **archive}, options.out)
    print(*(options.out / name for name in archive))


def pack(options):
    wasm = read_module(options.wasm)
    out = options.out
    out.mkdir(parents=True, exist_ok=True)
    dependencies = Dependencies(*MODULE)
    project = dependencies.project
    parts = {"idempotency.wasm": dependencies}
    commands = dict(files_below(options.commands)) if options.commands else {}
    musl = commands.pop("musl-COPYRIGHT", None)
    files = {
        "idempotency.wasm": wasm,
        "idempotency.wasm.sha256": f"{sha256(wasm)}  idempotency.wasm\n".encode(),
        "sbom.cdx.json": to_json(bill_of_materials(dependencies, "library", {"idempotency.wasm": wasm})),
        "LICENSE": (ROOT / "LICENSE").read_bytes(),
        "README.md": (ROOT / "scripts/release-readme.md").read_bytes(),
        "RELEASE-NOTES.md": release_notes(project["version"]),
        **dict(observability(options.runbooks)),
        **dict(examples()),
    }
    if commands:
        parts["the command"] = Dependencies(*COMMAND)
        files.update(commands)
        files["sbom-command.cdx.json"] = to_json(bill_of_materials(parts["the command"], "application", commands))
    if options.native:
        modules = dict(files_below(options.native, "native/"))
        parts["the native module"] = Dependencies(*NATIVE)
        files.update(modules)
        files["sbom-native.cdx.json"] = to_json(bill_of_materials(parts["the native module"], "library", modules))
    files["THIRD-PARTY-LICENSES.txt"] = third_party_licences(parts, musl)
    for folder in options.add:
        files.update(files_below(folder))
    if options.schema:
        schema = options.schema.read_bytes()
        json.loads(schema)
        files["idempotency.schema.json"] = schema
    images = {"image": module_image(wasm, project)}
    licences = {name: files[name] for name in ("LICENSE", "THIRD-PARTY-LICENSES.txt")}
    if commands and options.certifi:
        images["command-image"] = command_image(commands, options.certifi, licences, parts["the command"].project)
    files.update(chart(images))
    files.update(dict(manual(files)))
    files.update(dict(archives(files, commands, project["version"])))
    files.update(dict(wheels(commands, licences, project)))
    files.update(image_files(images))
    write(files, out)
    packed = list(files)
    sums = "".join(f"{sha256((out / name).read_bytes())}  {name}\n" for name in sorted(packed))
    (out / "SHA256SUMS").write_text(sums)
    for path in sorted(out.rglob("*"), reverse=True):
        # What an earlier version or another target left there is no part of this release.
        name = str(path.relative_to(out))
        if path.is_dir() and not any(path.iterdir()):
            path.rmdir()
        elif path.is_file() and name not in packed and name != "SHA256SUMS":
            path.unlink()
    print(f"{project['name']} {project['version']}")
    print(f"module  sha256:{sha256(wasm)}")
    for folder, image in images.items():
        print(f"{folder:7} {image.digest}")
    print(f"{len(packed)} files, listed in {out / 'SHA256SUMS'}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    packing = commands.add_parser("pack")
    packing.add_argument("--wasm", type=pathlib.Path, required=True)
    packing.add_argument("--out", type=pathlib.Path, required=True)
    packing.add_argument("--commands", type=pathlib.Path, help="the folder of scripts/build-commands.sh")
    packing.add_argument("--certifi", type=pathlib.Path, help="a folder with the package certifi, for the command's image")
    packing.add_argument("--native", type=pathlib.Path, help="the folder of scripts/build-commands.sh --native")
    packing.add_argument("--schema", type=pathlib.Path, help="the JSON schema of the plugin configuration")
    packing.add_argument("--add", type=pathlib.Path, action="append", default=[], help="a folder whose files go along")
    packing.add_argument("--runbooks", help="the address under which docs/runbooks/ is published")
    imaging = commands.add_parser("images")
    for option in ("--wasm", "--out", "--commands", "--certifi"):
        imaging.add_argument(option, type=pathlib.Path, required=True)
    commands.add_parser("licence").add_argument("expression")
    commands.add_parser("check-licences")
    options = parser.parse_args()
    if options.command == "pack":
        pack(options)
    elif options.command == "images":
        pack_images(options)
    elif options.command == "check-licences":
        check_licences()
    elif not is_allowed(options.expression):
        sys.exit(f"dist: {options.expression!r} is not allowed")


if __name__ == "__main__":
    main()
