"""Create images without a Dockerfile: from the changes of a container (commit), or from a tar archive (import).

Both add one layer at most, and accept the instructions of a Dockerfile that change only the config.
"""

import lzma
from collections.abc import AsyncIterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from tarfile import BLOCKSIZE
from typing import BinaryIO

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.archives import decompress
from knarr.cri_runtime.build.diff import changes_of
from knarr.cri_runtime.build.errors import DockerfileError
from knarr.cri_runtime.build.instructions import read_triggers
from knarr.cri_runtime.build.new_layer import new_layer
from knarr.cri_runtime.build.state import DEFAULT_PATH, MakeDirectory, StageState, apply
from knarr.cri_runtime.id_emulation.old_records import prepare_export
from knarr.cri_runtime.images.errors import ImageInputError, InvalidArchive, UnsafeLayer
from knarr.cri_runtime.images.layers.layer import decompressed_chunks
from knarr.cri_runtime.images.layers.writer import WrittenLayer
from knarr.cri_runtime.images.oci.manifest import (
    EPOCH,
    Descriptor,
    HistoryEntry,
    ImageConfig,
    Platform,
    dump,
    parse_config,
)
from knarr.cri_runtime.images.oci.reference import normalize
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.upload import read_upload
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.users import user_in_layers
from knarr.formats import go_json
from knarr.linux.id_swap import NO_SWAP, IdSwap
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import CHUNK_BYTES
from knarr.trees.tar_reader import is_header

CHANGES = (
    *("CMD", "ENTRYPOINT", "ENV", "EXPOSE", "HEALTHCHECK", "LABEL", "ONBUILD", "STOPSIGNAL", "USER", "VOLUME"),
    "WORKDIR",
)
_NO_ARCHIVE = "this is not a tar archive of files: create one with tar or 'ctl container export'"


@dataclass(frozen=True)
class NewImage:
    """The user's options for the new image. ``changes`` are Dockerfile instructions."""

    tag: str = ""
    author: str = ""
    comment: str = ""
    changes: Sequence[str] = ()

    @property
    def names(self) -> list[str]:
        """A list with the normalized image name, or an empty list if there is no tag. Raises InvalidReference."""
        return [str(normalize(self.tag))] if self.tag else []


async def commit(
    store: ImageStore,
    base: str,
    upper: Path,
    mount_points: Sequence[str],
    run_config: bytes,
    new: NewImage,
    swap: IdSwap = NO_SWAP,
) -> Image:
    """Add an image that consists of the image ``base`` and the changes in an overlay's upper directory.

    ``run_config``, unless empty, is JSON that replaces the ``config`` object of the base. Raises ImageError, OSError.
    """
    names = new.names
    image = store.get(base, removed=True)
    as_run = _with_run_config(image.config, run_config) if run_config else image.config
    config = apply_changes(as_run, new.changes)
    layers = [layer.descriptor for layer in image.layers]
    async with store.holding(digest for layer in image.layers for digest in (layer.descriptor.digest, layer.chain_id)):
        lower = await store.lower_dirs(image.id)
        await in_thread(prepare_export, upper, lower, await in_thread(_ids_of, as_run.user, lower))
        async with new_layer(store, config.diff_ids) as layer:
            await in_thread(layer.write_if_any, changes_of(upper, lower, mount_points, swap))
        return await _add(store, config, layers, layer.written, " ".join(config.cmd or ()), new, names)


async def import_archive(
    store: ImageStore, archive: AsyncIterable[bytes] | Path, platform: Platform, new: NewImage
) -> Image:
    """Add an image whose only layer is a tar archive, compressed or not. Raises ImageError, OSError."""
    names = new.names
    config = apply_changes(ImageConfig(platform.os, platform.architecture, platform.variant), new.changes)
    async with store.holding():
        async with new_layer(store, []) as layer:
            if isinstance(archive, Path):
                with await in_thread(archive.open, "rb") as file:
                    await in_thread(layer.copy, _tar_in(file))
            else:
                await read_upload(archive, lambda stream: layer.copy(_tar_in(stream)))
        return await _add(store, config, [], layer.written, "", new, names)


def apply_changes(config: ImageConfig, changes: Sequence[str]) -> ImageConfig:
    """Apply the Dockerfile instructions in ``changes`` to an image config. Raises ImageInputError."""
    state = StageState(config, {}, {}, variables={"PATH": DEFAULT_PATH, **config.environment})
    for line in (line for change in changes for line in change.replace("\\\n", "").splitlines() if line.strip()):
        if (word := line.split()[0].upper()) not in CHANGES:
            raise ImageInputError(f"{word} is not a valid change command: use {', '.join(CHANGES)}")
        try:
            for instruction in read_triggers([line], 0, state.escape):
                state, action = apply(state, instruction)
                if isinstance(action, MakeDirectory):  # unlike a build, a commit normalizes the path of WORKDIR
                    state = state.change(working_dir=action.path)
        except DockerfileError as err:
            raise ImageInputError(f"--change {line!r}: {err.message}") from err
    return replace(state.config, args_escaped=config.args_escaped)


def _ids_of(user: str, lower: Sequence[Path]) -> tuple[int, int]:
    try:
        found = user_in_layers(lower, user)
    except InvalidConfig:  # no process can have run as this user
        return 0, 0
    return found.uid, found.gid


def _with_run_config(config: ImageConfig, run_config: bytes) -> ImageConfig:
    try:
        return parse_config(dump({**go_json.loads(config.to_bytes()), "config": go_json.loads(run_config)}))
    except ValueError as err:
        raise ImageInputError(f"the config of the commit is not JSON: {err}") from err


def _tar_in(archive: BinaryIO | ChunkReader) -> Iterator[bytes]:
    """Yield the uncompressed content of an archive. Raises InvalidArchive."""
    try:
        reader = ChunkReader(decompressed_chunks(decompress(archive)))
        head = reader.peek(BLOCKSIZE)
        if not (is_header(head) or head == bytes(BLOCKSIZE)):  # an archive without files has only zeros
            raise InvalidArchive(_NO_ARCHIVE)
        yield from iter(lambda: reader.read(CHUNK_BYTES), b"")
    except (UnsafeLayer, EOFError, lzma.LZMAError, OSError) as err:
        if getattr(err, "errno", None):  # the disk has failed; bz2 raises OSError without a number
            raise
        raise InvalidArchive(f"{_NO_ARCHIVE} ({err})") from err


async def _add(
    store: ImageStore,
    config: ImageConfig,
    layers: Sequence[Descriptor],
    layer: WrittenLayer | None,
    created_by: str,
    new: NewImage,
    names: Sequence[str],
) -> Image:
    now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
    # Entries and layers are matched by position, so the layers of a base without a history need entries too.
    missing = [HistoryEntry(EPOCH, "")] * (len(layers) - sum(not entry.empty_layer for entry in config.history))
    history = (*config.history, *missing, HistoryEntry(now, created_by, new.comment, empty_layer=layer is None))
    config = replace(config, created=now, author=new.author, history=history)
    if layer is not None:
        config = replace(config, diff_ids=(*config.diff_ids, layer.diff_id))
        layers = [*layers, layer.descriptor]
    return await store.add_config(config, layers, names)
