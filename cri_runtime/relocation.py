"""Updates the records of a stopped runtime and its engine after their state directory has moved.

Only fields that hold a path on the host are changed, because a path inside a container may look the same.
"""

import base64
import json
import re
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError, Message

from knarr.containers import id_sharing
from knarr.cri_runtime.engine import arguments, engine_id, own_socket
from knarr.cri_runtime.engine.containers.containers import PENDING
from knarr.cri_runtime.engine.model.record import SETTINGS
from knarr.cri_runtime.engine.volumes import METADATA_FILE
from knarr.cri_runtime.pod.cgroup_parents import default_parent
from knarr.cri_runtime.pod.extensions import CONTAINER
from knarr.protos.cri import runtime_pb2 as cri
from knarr.storage.files import make_directory, sync_directory
from knarr.storage.moved_paths import MovedPaths, rewrite_json

Row = dict[str, Any]
HOST_PATH_KEYS = frozenset(("source", "Source", "device", "lower", "upper", "work", "log_path", "shm", "userns"))


def relocate_node(state_dir: Path, root: Path, moved: MovedPaths) -> None:
    """Update the engine's records in ``state_dir``, and the runtime's in ``root``. Idempotent. Raises OSError."""
    host_paths = partial(moved.translate_json, keys=HOST_PATH_KEYS)
    for files, edit in (
        (root.glob("records/sandboxes/*.json"), partial(_sandbox, moved)),
        (root.glob("records/containers/*.json"), partial(_container, moved, root)),
        (root.glob("containers/*/spec.json"), host_paths),
        (state_dir.glob(f"containers/*/{SETTINGS}"), partial(_settings, moved)),
        (state_dir.glob(f"volumes/*/{METADATA_FILE}"), host_paths),
    ):
        for path in sorted(files):
            rewrite_json(path, edit)


def adopt_journals(state_dir: Path, endpoint: str, former_endpoints: Iterable[str]) -> None:
    """Move the engine's journal of unfinished container creations and removals to its new directory.

    The directory's name is derived from the runtime's socket path, which has changed. Raises OSError.
    """
    journal = state_dir / PENDING / own_socket(endpoint, state_dir).stem
    for former in former_endpoints:
        for entry in sorted(journal.with_name(engine_id(former)).glob("*.json")):
            make_directory(journal, 0o700)
            entry.rename(journal / entry.name)
            sync_directory(journal)


def _sandbox(moved: MovedPaths, row: Row) -> Row:
    config = cri.PodSandboxConfig()
    _decode(row["config"], config)
    config.log_directory = moved.translate(config.log_directory)
    if CONTAINER in config.annotations:
        config.annotations[CONTAINER] = json.dumps(_settings(moved, json.loads(config.annotations[CONTAINER])))
    match row.get("aftercare"):
        case ["-m", "cri_runtime.engine", runtime, state_dir] if runtime.startswith("--runtime=unix://"):
            socket = moved.translate(runtime.removeprefix("--runtime=unix://"))
            directory = moved.translate(state_dir.removeprefix("--state-dir="))
            row["aftercare"] = list(arguments(f"unix://{socket}", Path(directory)))
    return {**row, "config": _encode(config)}


def _container(moved: MovedPaths, root: Path, row: Row) -> Row:
    config = cri.ContainerConfig()
    _decode(row["config"], config)
    for mount in config.mounts:
        mount.host_path = moved.translate(mount.host_path)
    if sharing := config.annotations.get(id_sharing.ANNOTATION):
        translated = moved.translate_json(json.loads(sharing), ("path", "sources"))
        config.annotations[id_sharing.ANNOTATION] = json.dumps(translated)
    seccomp = config.linux.security_context.seccomp
    if seccomp.localhost_ref:
        seccomp.localhost_ref = moved.translate(seccomp.localhost_ref)
    # Removing a container empties its cgroup, in which the original's container may still be running.
    cgroup = re.sub(r"^/knarr[-_][0-9a-f]{8}(?=/)", default_parent(root), row["cgroup"])
    return {**row, "config": _encode(config), "cgroup": cgroup, "log_path": moved.translate(row["log_path"])}


def _settings(moved: MovedPaths, row: Row) -> Row:
    for key in row.keys() & {"mounts", "host"}:
        row[key] = moved.translate_json(row[key], HOST_PATH_KEYS)
    binds = row.get("host", {}).get("Binds") or []
    for index, bind in enumerate(binds):
        source, _, rest = bind.partition(":")
        if rest:  # otherwise it is the container's path of an anonymous volume
            binds[index] = f"{moved.translate(source)}:{rest}"
    return row


def _decode(text: str, message: Message) -> None:
    try:
        message.ParseFromString(base64.b64decode(text))
    except DecodeError as err:
        raise ValueError("the record is damaged") from err


def _encode(message: Message) -> str:
    return base64.b64encode(message.SerializeToString(deterministic=True)).decode()
