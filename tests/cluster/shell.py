"""Runs commands and the manual's blocks, on one context of Kubernetes and no other."""

import json
import os
import pathlib
import posixpath
import re
import subprocess
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]


class Failure(Exception):
    pass


def expect(holds, what):
    if not holds:
        raise Failure(what)


def until(what, probe, seconds=120):
    """The first result of `probe` that is true."""
    deadline = time.monotonic() + seconds
    while not (result := probe()):
        expect(time.monotonic() < deadline, f"waited {seconds} s until {what}")
        time.sleep(1)
    return result


def read_page(page, commit):
    path = posixpath.normpath(f"docs/{page}")
    if not commit:
        return (ROOT / path).read_text()
    shown = subprocess.run(["git", "show", f"{commit}:{path}"], cwd=ROOT, capture_output=True, text=True, check=False)
    expect(shown.returncode == 0, shown.stderr)
    return shown.stdout


def block(page, name, commit=None):
    """The block of code that follows `<!-- cluster: NAME -->`, or the file that the next line links to, today or in `commit`."""
    text = read_page(page, commit)
    if linked := re.search(rf"<!-- cluster: {name} -->\n.*\]\((\S+\.yaml)\)", text):
        return read_page(posixpath.join(posixpath.dirname(page), linked[1]), commit)

    found = re.search(rf"<!-- cluster: {name} -->\n(?:<!--.*-->\n)?```\w+\n((?:.*\n)*?)```", text)
    expect(found, f"docs/{page} has no block {name}")
    return found[1]


class Shell:
    """A reader's terminal in `folder`. Its kubeconfig has only `context`, so a command without --context can't reach another."""

    def __init__(self, context, folder, namespace):
        self.folder = folder
        folder.mkdir(parents=True)
        command = ["kubectl", "config", "view", "--minify", "--flatten", "-o", "json", f"--context={context}"]
        view = subprocess.run(command, capture_output=True, text=True, check=False)
        expect(view.returncode == 0, view.stderr)
        config = json.loads(view.stdout)
        config["contexts"][0]["context"]["namespace"] = namespace
        self.write("kubeconfig", json.dumps(config)).chmod(0o600)
        # Helm's variables could name another server.
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("HELM_KUBE", "HELM_NAMESPACE"))}
        self.env["KUBECONFIG"] = str(folder / "kubeconfig")

    def write(self, name, text):
        (self.folder / name).write_text(text)
        return self.folder / name

    def attempt(self, script, stdin=""):
        command = ["bash", "-euo", "pipefail", "-c", script]
        return subprocess.run(command, cwd=self.folder, env=self.env, input=stdin, capture_output=True, text=True, timeout=900, check=False)

    def run(self, script, stdin=""):
        ended = self.attempt(script, stdin)
        expect(ended.returncode == 0, f"{script}\n{ended.stdout}{ended.stderr}")
        return ended.stdout

    def start(self, script):
        return subprocess.Popen(["bash", "-c", script], cwd=self.folder, env=self.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def apply(self, manifests):
        self.run("kubectl apply -f -", manifests)
