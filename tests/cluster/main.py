#!/usr/bin/env python3
"""Follows the guides on a real cluster, and counts executions under load. docs/dev/testing.md says what it needs."""

import argparse
import json
import os
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
import types

from envoy_gateway import EnvoyGateway
from istio import Gateway, GatewayApi, Sidecar
from shell import ROOT, Failure, Shell, block, expect
from waypoint import Waypoint

TARGETS = {"sidecar": Sidecar, "gateway": Gateway, "gateway-api": GatewayApi, "waypoint": Waypoint, "envoy-gateway": EnvoyGateway}
WITH_RESTARTS = ["gateway", "envoy-gateway"]
IMAGES = {"NODE_IMAGE": "node:26-alpine", "REDIS_IMAGE": "redis:7-alpine", "POSTGRES_IMAGE": "postgres:17-alpine"}


def required(name):
    expect(os.environ.get(name), f"set {name}: see docs/dev/testing.md")
    return os.environ[name]


def push(shell, folder, registry):
    """Pushes the images in `folder` as the manual does. Returns the chart, its version, and the digests of the module and the command."""
    [chart] = folder.glob("envoy-idempotency-*.tgz")
    version = chart.stem.removeprefix("envoy-idempotency-")
    script = re.sub(r"\d+\.\d+\.\d+", version, block("start/install.md", "push"))
    shell.run(script.replace("registry.example", registry).replace("oci:dist/images", f"oci:{shlex.quote(str(folder))}"))
    digests = [json.loads((folder / image / "index.json").read_text())["manifests"][0]["digest"] for image in ["image", "command-image"]]
    return str(chart), version, *digests


def push_other_module(shell, registry):
    """Today's module with an empty custom section, so that the proxies start another VM. Returns its digest."""
    sys.path.insert(0, str(ROOT / "scripts"))
    from dist_images import module_image

    wasm = (ROOT / "dist/idempotency.wasm").read_bytes() + b"\x00\x06\x05other"
    layout = module_image(wasm, dict.fromkeys(["name", "description", "version", "license"], "other"))
    for name, data in layout.files.items():
        path = shell.folder / "other" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
    shell.run(f"skopeo copy --preserve-digests oci:other:other docker://{registry}/envoy-idempotency:other")
    return layout.digest


def unpack_cli(shell, folder):
    """Takes the CLI that the guides call out of its image in `folder`. Returns its place."""
    image = shlex.quote(str(folder / "command-image"))
    [layer] = json.loads(shell.run(f"skopeo inspect oci:{image}"))["Layers"]
    shell.run(f"mkdir bin; tar -xzf {image}/blobs/{layer.replace(':', '/')} -C bin idempotency")
    return shell.folder / "bin"


def installed(shell):
    """The targets of the cluster's control planes, and the GatewayClass of Envoy Gateway."""
    has_istio = shell.run("kubectl get deployments -A -l app=istiod -o name")
    has_classes = "gatewayclasses" in shell.run("kubectl api-resources --api-group gateway.networking.k8s.io")
    classes = json.loads(shell.run("kubectl get gatewayclasses -o json"))["items"] if has_classes else []
    controllers = {item["spec"]["controllerName"]: item["metadata"]["name"] for item in classes}
    envoy_class = controllers.get("gateway.envoyproxy.io/gatewayclass-controller")
    has = {"sidecar": has_istio, "gateway": has_istio, "gateway-api": "istio.io/gateway-controller" in controllers, "envoy-gateway": envoy_class}
    has["waypoint"] = "istio.io/mesh-controller" in controllers and shell.run("kubectl get daemonsets -A -l app.kubernetes.io/name=ztunnel -o name")
    return [name for name in TARGETS if has[name]], envoy_class


def prepare_whole_run(shell, settings, released):
    """Adds the settings for the outages of the registry, the change of the module, and the upgrade."""
    settings.registry_stop, settings.registry_start = required("REGISTRY_STOP"), required("REGISTRY_START")
    settings.released_chart, _, settings.released_module, settings.released_command = push(shell, released, f"{settings.registry}/released")
    settings.other_module = push_other_module(shell, settings.registry)


def check(arguments, folder):
    settings = types.SimpleNamespace(context=arguments.context, registry=required("REGISTRY"), registry_ca=os.environ.get("REGISTRY_CA"))
    shell = Shell(arguments.context, folder / "images", "default")
    present, envoy_class = installed(shell)
    expect(present, "the cluster has neither Istio nor a GatewayClass of Envoy Gateway")
    expect(set(arguments.targets) <= set(present), f"the cluster has only the targets {', '.join(present)}")
    settings.variables = {"GATEWAY_CLASS": envoy_class, **{name: os.environ.get(name, default) for name, default in IMAGES.items()}}
    settings.chart, settings.version, settings.module, settings.command = push(shell, arguments.images.resolve(), settings.registry)
    settings.images = shlex.quote(str(arguments.images.resolve()))
    settings.cli_folder = unpack_cli(shell, arguments.images.resolve())

    if arguments.only == "restarts":
        present = [name for name in present if name in WITH_RESTARTS]
    elif not arguments.only:
        prepare_whole_run(shell, settings, arguments.released.resolve())

    chosen = arguments.targets or present
    for name in chosen:
        target = TARGETS[name](name, settings, folder)
        target.create()
        target.follow_guide()
        if arguments.only == "restarts":
            target.check_restarts()
        if arguments.only in ("revisions", None):
            target.check_revisions()
        if not arguments.only:
            target.check()
        # A failure leaves the namespace, for a look at its pods.
        target.delete()
    part = f" (only {arguments.only})" if arguments.only else ""
    print(f"passed{part}: {', '.join(chosen)}. Not run: {', '.join(name for name in TARGETS if name not in chosen) or 'nothing'}.")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--context", required=True)
    parser.add_argument("--images", type=pathlib.Path, required=True, help="what `make images` has built")
    extent = parser.add_mutually_exclusive_group(required=True)
    extent.add_argument("--released", type=pathlib.Path, help="the same of 0.12.0")
    extent.add_argument("--only", choices=["guide", "revisions", "restarts"], help="only the guide, or the guide and these cases")
    parser.add_argument("targets", nargs="*", help=f"of {', '.join(TARGETS)}; by default all that the cluster has")
    arguments = parser.parse_args()
    # To kubectl, an empty name means the current context.
    if not arguments.context:
        parser.error("--context is empty")
    if arguments.only == "restarts" and not set(arguments.targets) <= set(WITH_RESTARTS):
        parser.error(f"--only restarts: choose among {', '.join(WITH_RESTARTS)}")
    with tempfile.TemporaryDirectory() as folder:
        try:
            check(arguments, pathlib.Path(folder))
        except (Failure, subprocess.TimeoutExpired) as failure:
            sys.exit(f"cluster-test: {failure}")


if __name__ == "__main__":
    main()
