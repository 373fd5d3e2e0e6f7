"""Migrates containers from the legacy container format, which ``ctl container`` used before the engine existed.

In that format, an annotation holds the command-line flags with which the container was created. Each later change to
the container is stored as a small file in the container's directory.
"""

import json
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.engine.model import settings
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    Endpoint,
    HostConfig,
)
from knarr.cri_runtime.engine.model.record import Container, Document, Mount, Port, State
from knarr.formats.go_json import decode, zero_value
from knarr.storage.stored_records import from_stored

_CONFIG = {
    "Image": "image",
    "Cmd": "command",
    "Env": "env",
    "User": "user",
    "WorkingDir": "workdir",
    "Tty": "tty",
    "Hostname": "hostname",
    "Labels": "labels",
    "OpenStdin": "stdin",
    "StdinOnce": "stdin_once",
    "StopTimeout": "stop_timeout_s",
}
_HOST = {
    "AutoRemove": "auto_remove",
    "NetworkMode": "network",
    "PidMode": "pid",
    "IpcMode": "ipc",
    "Init": "init",
    "Dns": "dns",
    "DnsSearch": "dns_search",
    "DnsOptions": "dns_options",
    "Sysctls": "sysctls",
    "Memory": "memory_bytes",
    "MemorySwap": "memory_swap_bytes",
    "NanoCpus": "nano_cpus",
    "ShmSize": "shm_bytes",
    "CpuShares": "cpu_shares",
    "CpusetCpus": "cpuset_cpus",
    "CpusetMems": "cpuset_mems",
    "PidsLimit": "pids_limit",
    "OomScoreAdj": "oom_score_adj",
    "ReadonlyRootfs": "read_only",
    "Privileged": "privileged",
    "CapAdd": "cap_add",
    "CapDrop": "cap_drop",
}
"""Maps Docker's fields to the legacy fields with the same value."""


def convert(old: Document, image: Document, directory: Path) -> None:
    """Migrate a container from the legacy format. ``image`` is the image's config. Raises OSError, ValueError."""
    old = {**old, **json.loads(_text(directory / "changes") or "{}"), "name": _text(directory / "name") or old["name"]}
    ports = [from_stored(Port, port) for port in old.get("ports", [])]
    mounts = [from_stored(Mount, {**mount, "target": mount["target"].rstrip("/")}) for mount in old.get("mounts", [])]
    config = settings.merge_image_config(_config(old, ports), image, old["id"])
    host = settings.with_defaults(_host(old, ports, mounts))
    endpoints = {} if host["NetworkMode"].startswith("container:") else {host["NetworkMode"]: zero_value(Endpoint)}
    restarts, delay_ms = map(int, (_text(directory / "restarts") or "0 0").split())
    state = State(stopped_at=int(_text(directory / "stopped") or 0), restarts=restarts, delay_ms=delay_ms, ports=ports)
    identity = old["id"], old["name"], old["created_ns"], old["image_id"]
    container = Container(*identity, config, host, endpoints, mounts, directory, state)
    container.save_state()
    container.save_settings()  # last, because this file marks the migration as complete


def _text(path: Path) -> str:
    with suppress(FileNotFoundError):
        return path.read_text()
    return ""


def _config(old: Document, ports: list[Port]) -> Config:
    config = {name: old.get(field) for name, field in _CONFIG.items()}
    config |= dict.fromkeys(("AttachStdout", "AttachStderr"), not old.get("detached"))
    config |= {
        "Entrypoint": [""] if old.get("entrypoint") == [] else old.get("entrypoint"),
        "ExposedPorts": {text: {} for text in (*old.get("exposed", []), *(port.inside for port in ports))},
        "StopSignal": old.get("stop_signal", "").replace("PLUS", "+").replace("MINUS", "-"),
    }
    return decode(config, Config)


def _host(old: Document, ports: list[Port], mounts: list[Mount]) -> HostConfig:
    policy, _, retries = old.get("restart", "").partition(":")
    bindings: Document = {}
    for port in ports:
        bindings.setdefault(port.inside, []).append({"HostIp": port.host_ip, "HostPort": str(port.host_port)})
    security = ["no-new-privileges"] if old.get("no_new_privileges") else []
    security += [f"seccomp={old['seccomp']}"] if old.get("seccomp", "default") != "default" else []
    limits = (
        {"max-size": str(old["log_bytes_max"]), "max-file": str(old["log_files"])} if old.get("log_bytes_max") else {}
    )
    paths = ("PathOnHost", "PathInContainer", "CgroupPermissions")
    host = {
        **{name: old.get(field) for name, field in _HOST.items()},
        "Binds": [f"{m.name or m.source}:{m.target}{':ro' if m.readonly else ''}" for m in mounts if m.kind != "tmpfs"],
        "Tmpfs": {mount.target: mount.options for mount in mounts if mount.kind == "tmpfs"},
        "PortBindings": bindings,
        "RestartPolicy": {"Name": policy, "MaximumRetryCount": int(retries or 0)},
        "GroupAdd": [str(group) for group in old.get("groups", [])],
        "ExtraHosts": [f"{name}:{address}" for name, address in old.get("hosts", [])],
        "Devices": [dict(zip(paths, device, strict=True)) for device in old.get("devices", [])],
        "Ulimits": [
            {"Name": name, "Soft": soft, "Hard": hard} for name, (soft, hard) in old.get("ulimits", {}).items()
        ],
        "SecurityOpt": security,
        "LogConfig": {"Config": limits},
    }
    return decode({name: value or None for name, value in host.items()}, HostConfig)
