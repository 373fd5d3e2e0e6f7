"""Reads the env files of ``fileKeyRef`` from a pod's volumes.

A container has written them, so nothing about them is trusted: the kernel resolves links as if the volume were the root
directory, and only regular files of a limited size are opened.
"""

import os
import stat
from collections.abc import Mapping
from pathlib import Path

from knarr.control.kubelet.decisions.env import ConfigError
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held, openat2
from knarr.protos.k8s import core_v1_pb2 as core

BYTES_MAX = 1 << 20


def read_env_files(spec: core.Container, volumes: Mapping[str, str]) -> dict[tuple[str, str], bytes]:
    """Read the env files that a container refers to, keyed by (volume name, path).

    Missing files are skipped. Raises ConfigError.
    """
    refs = (variable.valueFrom.fileKeyRef for variable in spec.env if variable.valueFrom.HasField("fileKeyRef"))
    files = {}
    for volume, path in {(ref.volumeName, ref.path) for ref in refs if ref.volumeName in volumes}:
        try:
            files[volume, path] = _read(volumes[volume], path)
        except FileNotFoundError:
            continue
        except OSError as err:
            raise ConfigError(f'cannot read env file "{path}" in volume {volume}: {err.strerror or err}') from err
    return files


def _read(volume: str, path: str) -> bytes:
    with Held(os.open(volume, O_PATH | os.O_CLOEXEC)) as root, Held(openat2(root, path, O_PATH)) as found:
        if not stat.S_ISREG(os.fstat(found).st_mode):  # opening a FIFO would block, and a device may be the node's
            raise OSError("not a regular file")
        with Path(f"/proc/self/fd/{found}").open("rb") as file:
            content = file.read(BYTES_MAX + 1)
    if len(content) > BYTES_MAX:
        raise OSError(f"larger than {BYTES_MAX >> 20} MiB")
    return content
