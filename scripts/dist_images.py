"""The OCI image layouts of a release: that of the module, and that of the command."""

import pathlib
from collections.abc import Mapping
from typing import Any

from dist_files import gzipped, sha256, tar_of, to_json

Json = dict[str, Any]

INDEX = "application/vnd.oci.image.index.v1+json"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
EPOCH = "1970-01-01T00:00:00Z"
ARCHITECTURES = {"idempotency-linux-x86_64": "amd64", "idempotency-linux-aarch64": "arm64"}
CERTIFICATES = "etc/ssl/certs/ca-certificates.crt"


class Layout:
    """The files of one image layout, and the digest of its image."""

    def __init__(self, project: Json) -> None:
        self.files = {"oci-layout": b'{"imageLayoutVersion":"1.0.0"}\n'}
        self.digest = ""
        self.version = project["version"]
        self.labels = {
            "org.opencontainers.image.title": project["name"],
            "org.opencontainers.image.description": project["description"],
            "org.opencontainers.image.version": project["version"],
            "org.opencontainers.image.licenses": project["license"],
        }

    def blob(self, media_type: str, data: bytes) -> Json:
        self.files[f"blobs/sha256/{sha256(data)}"] = data
        return {"mediaType": media_type, "digest": f"sha256:{sha256(data)}", "size": len(data)}

    def manifest(self, content: Mapping[str, bytes], architecture: str, settings: Json, annotations: Json) -> Json:
        """Adds an image of one layer."""
        tar = tar_of(content)
        config = {
            "created": EPOCH,
            "architecture": architecture,
            "os": "linux",
            "config": {**settings, "Labels": self.labels},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{sha256(tar)}"]},
            "history": [{"created": EPOCH, "created_by": "scripts/dist.py"}],
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": self.blob("application/vnd.oci.image.config.v1+json", to_json(config)),
            "layers": [self.blob("application/vnd.oci.image.layer.v1.tar+gzip", gzipped(tar))],
            "annotations": {**annotations, **self.labels},
        }
        return self.blob(MANIFEST, to_json(manifest))

    def tag(self, image: Json) -> None:
        self.digest = image["digest"]
        self.files["index.json"] = index_of([{**image, "annotations": {"org.opencontainers.image.ref.name": self.version}}])


def index_of(manifests: list[Json]) -> bytes:
    return to_json({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests})


def module_image(wasm: bytes, project: Json) -> Layout:
    """An image of the "compat" kind that Istio and Envoy Gateway load."""
    layout = Layout(project)
    # A module runs on any machine, but tools that pull images ask for one: amd64 is what `docker build` would say.
    # The specification of the kind asks for the annotation where the layer has OCI's media type.
    layout.tag(layout.manifest({"plugin.wasm": wasm}, "amd64", {}, {"module.wasm.image/variant": "compat"}))
    return layout


def command_image(commands: Mapping[str, bytes], certifi: pathlib.Path, licences: Mapping[str, bytes], project: Json) -> Layout:
    """An image for each machine, with its command and the certificate authorities of the package certifi."""
    [certifi_licence] = certifi.glob("certifi-*.dist-info/**/LICENSE")
    shared = {
        CERTIFICATES: (certifi / "certifi/cacert.pem").read_bytes(),
        "licenses/certifi.txt": certifi_licence.read_bytes(),
        **{f"licenses/{name}": text for name, text in licences.items()},
    }
    # A number, because Kubernetes can't tell from a name that the user isn't root.
    settings: Json = {"User": "65532:65532", "Entrypoint": ["/idempotency"]}
    # With this PATH, `kubectl exec POD -- idempotency list` finds the command.
    settings["Env"] = [f"SSL_CERT_FILE=/{CERTIFICATES}", "PATH=/"]
    layout = Layout(project)
    manifests = []
    for name, command in commands.items():
        architecture = ARCHITECTURES[name]
        manifest = layout.manifest({**shared, "idempotency": command}, architecture, settings, {})
        manifests.append({**manifest, "platform": {"architecture": architecture, "os": "linux"}})
    layout.tag(layout.blob(INDEX, index_of(manifests)))
    return layout
