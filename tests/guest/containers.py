"""Builds and reads container images, as archives in the format of `docker save`."""

import hashlib
import io
import json
import tarfile
from pathlib import Path


def build(target: Path, name: str, files: dict[str, Path], command: list[str]) -> None:
    """Writes an image of one layer. `files` maps paths in the image to their sources."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
        for path, source in files.items():
            archive.add(source, path)
    configuration = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Env": ["PATH=/usr/local/bin"], "Cmd": command},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.getvalue()).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    parts = {
        "manifest.json": json.dumps(manifest).encode(),
        "config.json": json.dumps(configuration).encode(),
        "layer.tar": layer.getvalue(),
    }
    with tarfile.open(target, "w") as archive:
        for path, content in parts.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))


def name_of(image: Path) -> str:
    """Returns the image's repository and tag."""
    with tarfile.open(image) as archive:
        manifest = archive.extractfile("manifest.json")
        assert manifest is not None, f"the manifest of {image} is not a file"
        return json.load(manifest)[0]["RepoTags"][0]
