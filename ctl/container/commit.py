"""``ctl container commit`` and ``export``: save a container's file system as an image, or as an archive."""

import json
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from ctl.container.containers import Container
from ctl.container.copy import copy_out
from ctl.container.errors import DaemonError
from ctl.container.group import container_command
from ctl.container.inspect import config as config_of
from ctl.container.node import Node
from ctl.container.pausing import cgroup_of, freeze, is_frozen
from ctl.container.roots import root_of
from ctl.errors import fail
from ctl.image.changes import changes_option
from ctl.image.contract import pb as images_pb
from ctl.parsing import cli

INDEX, MANIFEST = "application/vnd.oci.image.index.v1+json", "application/vnd.oci.image.manifest.v1+json"
DOCKERS_LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"
NAME_ANNOTATION = "io.containerd.image.name"
KEPT = ("User", "ExposedPorts", "Env", "Cmd", "Volumes", "WorkingDir", "Entrypoint", "Labels", "StopSignal")
"""The fields of a container's config that its image gets."""
LISTS, TEXTS = ("CMD", "ENTRYPOINT"), {"USER": "User", "WORKDIR": "WorkingDir", "STOPSIGNAL": "StopSignal"}
CHANGES = ("CMD", "ENTRYPOINT", "ENV", "EXPOSE", "LABEL", "ONBUILD", "STOPSIGNAL", "USER", "VOLUME", "WORKDIR")


@container_command("export")
@cli.argument("name", metavar="CONTAINER")
@cli.option("-o", "--output", type=cli.PATH, metavar="FILE", help="File to write to [stdout].")
async def export(node: Node, name: str, output: Path | None) -> None:
    """Write a container's file system to a tar archive, without what is mounted by the kernel."""
    if output is None and sys.stdout.isatty():
        fail("an archive is nothing for a terminal: use -o FILE, or redirect")
    async with root_of(node, await node.find(name)) as root:
        if output is None:
            copy_out(root, "/.", sys.stdout.buffer)
            return
        with output.open("wb") as file:
            copy_out(root, "/.", file)


@container_command("commit")
@cli.argument("name", metavar="CONTAINER")
@cli.argument("reference", default="", metavar="[REPOSITORY[:TAG]]")
@cli.option("-a", "--author", default="", help="Author of the image.")
@cli.option("-m", "--message", default="", help="Commit message.")
@changes_option
@cli.option("-p", "--pause/--no-pause", default=True, help="Pause the container during the commit.")
async def commit(
    node: Node, name: str, reference: str, author: str, message: str, changes: tuple[str, ...], pause: bool
) -> None:
    """Make an image of what a container has changed in its own, and print its id. Volumes are not in it.

    A Dockerfile tells how an image is made, where this cannot: 'ctl image build'.
    """
    from cri_runtime.build.context.ignore import Ignore
    from cri_runtime.build.context.packing import joined, tar_directory

    reference = _full_name(reference) if reference else ""
    container = await node.find(name)
    info = (await node.status(container))[1] if container.cri_id else {}
    spec = info.get("spec", {})
    if not spec.get("upper"):
        raise DaemonError("this runtime does not say where a container's layers are")
    base = await node.images.Inspect(images_pb.InspectRequest(image=container.spec.image_id))
    document, manifest = json.loads(base.config), json.loads(base.manifest)
    document["config"] = changed(_config(container, document.get("config") or {}), changes)
    now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
    document |= {"created": now, "author": author}
    step = {"created": now, "created_by": " ".join(document["config"].get("Cmd") or []), "comment": message}
    with tempfile.TemporaryDirectory(dir=Path(spec["upper"]).parent, prefix="commit-") as place:
        with _still(info if pause and container.is_running else {}):
            layer = _write_layer(Path(place), spec)
        document.setdefault("history", []).append(step if layer else {**step, "empty_layer": True})
        if layer:
            is_dockers = any(each["mediaType"] == DOCKERS_LAYER for each in manifest["layers"])
            kind = {"mediaType": DOCKERS_LAYER} if is_dockers else {}
            manifest["layers"].append({**layer[0], **kind})
            document["rootfs"]["diff_ids"].append(layer[1])
        _write_layout(Path(place), document, manifest, reference)
        pieces = tar_directory(Path(place), Ignore())
        loaded = await node.images.Load(images_pb.Chunk(data=data) for data in joined(pieces))
    inspected = await node.images.Inspect(images_pb.InspectRequest(image=loaded.images[0]))
    cli.echo(inspected.image.id)


def _full_name(reference: str) -> str:
    """The name of an image with its registry and tag. Raises CtlError."""
    from cri_runtime.images.errors import InvalidReference
    from cri_runtime.images.reference import normalize

    try:
        return str(normalize(reference))
    except InvalidReference as err:
        fail(str(err))


def _config(container: Container, image: dict[str, Any]) -> dict[str, Any]:
    config = config_of(container.spec, image)
    return {**image, **{name: config[name] for name in KEPT if config[name]}}


def changed(config: dict[str, Any], instructions: Sequence[str]) -> dict[str, Any]:
    """Pure: an image's config after instructions of a Dockerfile that change nothing else. Raises CtlError."""
    config = dict(config)
    for line in instructions:
        word, _, rest = line.strip().partition(" ")
        word, rest = word.upper(), rest.strip()
        if not rest:
            fail(f"--change {line!r}: write an instruction and its arguments, such as 'ENV A=1'")
        if word in LISTS:
            words = _words(rest)
            config[word.title()] = ["/bin/sh", "-c", rest] if words is None else words
        elif word in TEXTS:
            config[TEXTS[word]] = rest
        elif word in ("ENV", "LABEL"):
            pairs = _pairs(rest)
            if word == "LABEL":
                config["Labels"] = {**(config.get("Labels") or {}), **pairs}
                continue
            others = [entry for entry in config.get("Env") or [] if entry.partition("=")[0] not in pairs]
            config["Env"] = [*others, *(f"{name}={value}" for name, value in pairs.items())]
        elif word == "ONBUILD":
            config["OnBuild"] = [*(config.get("OnBuild") or []), rest]
        elif word == "EXPOSE":
            ports: dict[str, Any] = {port if "/" in port else f"{port}/tcp": {} for port in rest.split()}
            config["ExposedPorts"] = {**(config.get("ExposedPorts") or {}), **ports}
        elif word == "VOLUME":
            places = _words(rest) or rest.split()
            config["Volumes"] = {**(config.get("Volumes") or {}), **{place: {} for place in places}}
        else:
            fail(f"{word} is not a valid change command: use {', '.join(CHANGES)}")
    return config


def _words(text: str) -> list[str] | None:
    """The words of the JSON form; None for any other text, as in a Dockerfile: ``[ -e /x ] && y`` is for a shell."""
    try:
        words = json.loads(text) if text.startswith("[") else None
    except ValueError:
        return None
    return words if words is None or all(isinstance(word, str) for word in words) else None


def _pairs(text: str) -> dict[str, str]:
    """``A=1 B="2 3"``, or the old ``A 1``."""
    import shlex

    if "=" not in text.split()[0]:
        name, _, value = text.partition(" ")
        return {name: value.strip()}
    try:
        return dict(word.partition("=")[::2] for word in shlex.split(text))
    except ValueError as err:
        fail(f"--change: cannot read {text}: {err}")


@contextmanager
def _still(info: dict[str, Any]) -> Iterator[None]:
    """Pause a container for the length of the block, unless it is paused already."""
    cgroup = cgroup_of(info) if info else ""
    if not cgroup or is_frozen(cgroup):
        yield
        return
    freeze(cgroup, True)
    try:
        yield
    finally:
        freeze(cgroup, False)


def _write_layer(place: Path, spec: dict[str, Any]) -> tuple[dict[str, Any], str] | None:
    """Write a container's own layer below ``place``; its descriptor and its diff id, or None when it is empty."""
    from cri_runtime.build.diff import write_changes
    from cri_runtime.images.blobs import BlobStore
    from cri_runtime.images.layer import LayerWriter
    from cri_runtime.images.tree import Stack, Tree, split

    with ExitStack() as opened, LayerWriter(BlobStore(place)) as writer:
        lower = Stack([opened.enter_context(Tree(Path(path))) for path in spec["lower"]])
        upper = opened.enter_context(Tree(Path(spec["upper"])))
        targets = [lower.resolve(split(mount["target"]), follow_last=True) for mount in spec.get("mounts", [])]
        layer = write_changes(upper, lower, writer, mounted=targets)
    if layer is None:
        return None
    descriptor = layer.descriptor
    return {"mediaType": descriptor.media_type, "digest": str(descriptor.digest), "size": descriptor.size}, str(
        layer.diff_id
    )


def _write_layout(place: Path, config: dict[str, Any], manifest: dict[str, Any], reference: str) -> None:
    """Complete an OCI layout. It lacks the image's other layers, which the store has."""
    from cri_runtime.images.blobs import BlobStore

    blobs = BlobStore(place)

    def put(document: dict[str, Any]) -> dict[str, Any]:
        data = json.dumps(document).encode()
        return {"digest": str(blobs.put(data)), "size": len(data)}

    manifest["config"] |= put(config)
    entry = {"mediaType": manifest.get("mediaType", MANIFEST), **put(manifest)}
    if reference:
        entry["annotations"] = {NAME_ANNOTATION: reference}
    index = {"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry]}
    (place / "index.json").write_text(json.dumps(index))
    (place / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
