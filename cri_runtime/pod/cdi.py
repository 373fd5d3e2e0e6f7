"""Injects CDI devices into a container: applies the edits in their vendors' specs to CRI messages.

A spec is a JSON or YAML file. It lists environment, device nodes, mounts, groups and hooks for each device. The mount
options ``nosuid``, ``nodev`` and ``noexec`` are ignored: the container's own limits apply to these mounts too.
Source: the Container Device Interface, SPEC.md.
"""

import json
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from knarr.containers.gpus import NVIDIA
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.shim.hooks import OCI_VERSION, STATES
from knarr.cri_runtime.shim.spec import Hook, Spec
from knarr.formats import go_json
from knarr.formats.text import decode_source
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri
lazy from knarr.cri_runtime.pod.gpu_specs import GpuChooser
lazy from knarr.formats import yaml_reader

DIRECTORIES = "/etc/cdi,/var/run/cdi"
"""The directories that contain CDI device specs. Later directories take precedence."""
SUPPORTED_EDITS = {
    "env": [str],
    "deviceNodes": [{"path": str, "hostPath": str, "permissions": str}],
    "mounts": [{"containerPath": str, "hostPath": str, "type": str, "options": [str]}],
    "additionalGids": [int],
    "hooks": [{"hookName": str, "path": str, "args": [str], "env": [str], "timeout": int}],
}
_SPEC = {"kind": str, "containerEdits": SUPPORTED_EDITS, "devices": [{"name": str, "containerEdits": SUPPORTED_EDITS}]}
HOOK_TIMEOUT_S = 30
"""How long a hook may take if its spec sets no timeout."""
PLAIN_MOUNT_OPTIONS = {"ro", "rw", "bind", "rbind", "nosuid", "nodev", "noexec", "private", "rprivate"}
PROPAGATION = {
    "slave": cri.PROPAGATION_HOST_TO_CONTAINER,
    "rslave": cri.PROPAGATION_HOST_TO_CONTAINER,
    "shared": cri.PROPAGATION_BIDIRECTIONAL,
    "rshared": cri.PROPAGATION_BIDIRECTIONAL,
}


def default_directories() -> str:
    """Return ``DIRECTORIES`` followed by the user's own directories, as rootless dockerd reads them."""
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111 - Path may raise
    own = []
    for directory in (Path(config, "cdi"), Path(os.environ.get("XDG_RUNTIME_DIR", ""), "cdi")):
        existing = next(path for path in (directory, *directory.parents) if path.exists() or path == path.parent)
        # After sudo, the variables may point to another user's files, and root must not run that user's hooks.
        if directory.is_absolute() and (os.geteuid() or PRIVILEGES.is_confined or existing.stat().st_uid == 0):
            own.append(str(directory))
    return ",".join([DIRECTORIES, *own])


def inject(config: cri.ContainerConfig, directories: Iterable[Path]) -> list[Hook]:
    """Apply the edits for the requested CDI devices to ``config`` in place, and return the devices' hooks.

    Blocks. Raises InvalidConfig, in which case ``config`` may be partly modified.
    """
    hooks: list[Hook] = []
    if not config.CDI_devices:
        return hooks
    chooser = GpuChooser(config, list(_specs(directories)))
    applied = set()
    for index, device in enumerate(config.CDI_devices):
        field = f"config.CDI_devices[{index}]"
        number, edits = _find(chooser.resolve(device.name, field), chooser.specs, field)
        if number not in applied:  # the edits for all devices of a spec, once
            applied.add(number)
            hooks += _apply(config, chooser.specs[number].get("containerEdits") or {}, field)
        hooks += _apply(config, edits, field)
    return hooks


def write_bundle(home: Path, document: Spec) -> None:
    """Write the part of an OCI bundle's ``config.json`` that hooks read. Raises OSError."""
    process = document["process"]
    user = {"uid": process["uid"], "gid": process["gid"]}
    config = {
        "ociVersion": OCI_VERSION,
        "root": {"path": document["upper"]},  # the container's root is mounted there
        "process": {"args": process["args"], "env": process["env"], "cwd": process["cwd"], "user": user},
        "mounts": [{"destination": mount["target"], "source": mount["source"]} for mount in document["mounts"]],
        "linux": {},
    }
    (home / "config.json").write_text(json.dumps(config))


def _specs(directories: Iterable[Path]) -> Iterator[Mapping[str, Any]]:
    """Yield the CDI specs in order of increasing priority, skipping unreadable files."""
    for directory in directories:
        for path in sorted(directory.glob("*")):
            if path.suffix not in (".json", ".yaml", ".yml"):
                continue
            try:
                spec = _parse(path)
            except OSError, ValueError:
                continue
            if isinstance(spec, dict) and spec.get("kind"):
                yield spec


def _parse(path: Path) -> Any:
    if path.suffix == ".json":
        return go_json.loads(path.read_bytes(), _SPEC)
    documents = yaml_reader.load(decode_source(path.read_bytes()), yaml_reader.KUBERNETES)
    return go_json.normalize(next(iter(documents), None), _SPEC)


def _find(name: str, specs: Sequence[Mapping[str, Any]], field: str) -> tuple[int, Mapping[str, Any]]:
    """Find a CDI device by name, and return the index of its spec and the device's container edits."""
    kind, sign, short = name.partition("=")
    if not sign:
        raise InvalidConfig(field, f'"{name}" is not a device name such as vendor.com/class=name')
    for number in reversed(range(len(specs))):
        if specs[number]["kind"] != kind:
            continue
        for device in specs[number].get("devices") or ():
            if device.get("name") == short:
                return number, device.get("containerEdits") or {}
        if name == f"{NVIDIA}=none":  # NVIDIA_VISIBLE_DEVICES=none asks for the driver without a GPU
            return number, {}
    raise InvalidConfig(field, f'no CDI spec on this node has the device "{name}"')


def _apply(config: cri.ContainerConfig, edits: Mapping[str, Any], field: str) -> list[Hook]:
    if unknown := sorted(key for key, value in edits.items() if value and key not in SUPPORTED_EDITS):
        raise InvalidConfig(field, f"its spec requires {', '.join(unknown)}, which this runtime does not support")
    for pair in edits.get("env") or ():
        key, _, value = pair.partition("=")
        for index in reversed(range(len(config.envs))):
            if config.envs[index].key == key:
                del config.envs[index]
        config.envs.add(key=key, value=value.encode())
    for node in edits.get("deviceNodes") or ():
        config.devices.add(
            container_path=node["path"],
            host_path=node.get("hostPath") or node["path"],
            permissions=node.get("permissions") or "rwm",
        )
    for mount in edits.get("mounts") or ():
        _mount(config, mount, field)
    config.linux.security_context.supplemental_groups.extend(edits.get("additionalGids") or ())
    return [_hook(hook, field) for hook in edits.get("hooks") or ()]


def _hook(hook: Mapping[str, Any], field: str) -> Hook:
    name = hook.get("hookName", "")
    path = str(hook.get("path", ""))
    if name not in STATES:
        raise InvalidConfig(field, f'its spec requires a hook "{name}", but this runtime supports {", ".join(STATES)}')
    if not path.startswith("/"):
        raise InvalidConfig(field, f'its spec has a hook "{path}", whose path must be absolute')
    args = [*map(str, hook.get("args") or [path])]
    env = [*map(str, hook.get("env") or ())]
    timeout_s = max(int(hook.get("timeout") or HOOK_TIMEOUT_S), 1)
    return {"name": name, "path": path, "args": args, "env": env, "timeout_s": timeout_s}


def _mount(config: cri.ContainerConfig, mount: Mapping[str, Any], field: str) -> None:
    options = set(mount.get("options") or ())
    if mount.get("type", "bind") not in ("", "bind", "none") or options - PLAIN_MOUNT_OPTIONS - PROPAGATION.keys():
        text = f"its spec requires a {mount.get('type', 'bind')} mount with {','.join(sorted(options))}"
        raise InvalidConfig(field, f"{text}, which this runtime does not support")
    config.mounts.add(
        container_path=mount["containerPath"],
        host_path=mount["hostPath"],
        readonly="ro" in options,
        propagation=next(
            (PROPAGATION[option] for option in sorted(options & PROPAGATION.keys())), cri.PROPAGATION_PRIVATE
        ),
    )
