"""``kind load``: copies images from Docker's daemon, or from archives, to the nodes of a cluster."""

import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from knarr.containers.image_names import familiar
from knarr.containers.image_replication import load_archive
from knarr.ctl.client.images.replication import ids_by_name
from knarr.ctl.kind import docker_cli
from knarr.ctl.lib.errors import CtlError, RpcErrorTranslator
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import nodes
from knarr.rpc.blocking_client import run_blocking


def select_runtimes(cluster: LocalCluster, names: Sequence[str]) -> dict[str, str]:
    """Map each selected node to its runtime endpoint. An empty ``names`` selects all nodes. Raises CtlError."""
    endpoints = {node.name: node.files(cluster.layout).runtime_endpoint for node in nodes(cluster.settings)}
    if unknown := [name for name in names if name not in endpoints]:
        raise CtlError(f'unknown node: "{unknown[0]}"')
    return {name: endpoints[name] for name in names or endpoints}


def docker_ids(images: Sequence[str]) -> dict[str, str]:
    """Map each image name to the image's ID in the Docker daemon. Raises CtlError."""
    ids = {}
    for image in dict.fromkeys(images):
        try:
            ids[image] = docker_cli.run("image", "inspect", "--format", "{{.Id}}", image).strip()
        except CtlError as err:
            raise CtlError(f'image: "{image}" not present locally: {err}') from err
    return ids


def load_from_docker(ids: dict[str, str], runtimes: dict[str, str], info: Callable[[str], None]) -> None:
    """Copy the images with these IDs to the nodes that lack them. Raises CtlError, OSError."""
    present = {node: _images_of(endpoint) for node, endpoint in runtimes.items()}
    targets = {}
    for image, image_id in ids.items():
        name = _tagged(familiar(image))
        lacking = [node for node in runtimes if present[node].get(name) != image_id]
        for node in lacking:
            info(f'Image: "{image}" with ID "{image_id}" not yet present on node "{node}", loading...')
            targets[node] = runtimes[node]
        if not lacking:
            info(f'Image: "{image}" with ID "{image_id}" found to be already present on all nodes.')
    if targets:
        with tempfile.TemporaryDirectory(prefix="knarr-images-") as directory:
            archive = Path(directory, "images.tar")
            docker_cli.run("image", "save", "--output", str(archive), *ids)
            load_file(archive, targets)


def load_file(archive: Path, runtimes: dict[str, str]) -> None:
    """Load an archive into each runtime. Raises CtlError, OSError."""
    if len(runtimes) > 1 and archive.exists() and not archive.is_file():
        with tempfile.NamedTemporaryFile(prefix="knarr-images-") as copy, archive.open("rb") as pipe:
            copy.writelines(iter(lambda: pipe.read(1 << 20), b""))  # a pipe can be read only once
            copy.flush()
            return load_file(Path(copy.name), runtimes)
    for endpoint in runtimes.values():
        with archive.open("rb") as file, RpcErrorTranslator(endpoint):
            run_blocking(load_archive(endpoint, file))
    return None


def _images_of(endpoint: str) -> dict[str, str]:
    return {_tagged(familiar(name)): image_id for name, image_id in run_blocking(ids_by_name(endpoint)).items()}


def _tagged(name: str) -> str:
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"
