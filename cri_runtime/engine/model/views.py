"""Format containers for ``docker inspect`` and ``docker ps``, and apply the filters of ``docker ps``."""

import time
from collections.abc import Callable, Mapping
from typing import Literal

from knarr.containers import interception
from knarr.containers.docker_responses import Port
from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.filters import Filters
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    HostConfig,
)
from knarr.cri_runtime.engine.model.record import Container, Mount
from knarr.cri_runtime.engine.model.response_types import EndpointSettings, JsonObject, ListEntry, NetworkSettings
from knarr.cri_runtime.engine.model.settings import clean_path, parse_port, security_options
from knarr.cri_runtime.pod.system_paths import MASKED, READONLY
from knarr.formats.rfc3339 import docker_time
from knarr.formats.units import human_duration
from knarr.protos.knarr.pods_pb2 import ContainerLayout

STATES = ("created", "running", "paused", "restarting", "removing", "exited", "dead")
FILTERS = (
    *("id", "name", "label", "status", "ancestor", "exited", "before", "since", "volume", "network", "publish"),
    *("expose", "health", "is-task", "isolation", "annotation"),
)
OMITTED = ("MacAddress", "StopSignal", "StopTimeout", "Healthcheck", "ExposedPorts", "Shell", "NetworkDisabled")
"""The fields of Config that Docker omits when they are empty."""
HOST_OMITTED = ("Mounts", "Annotations", "StorageOpt", "Tmpfs", "Sysctls")
"""The fields of HostConfig that Docker omits when they are empty."""


def to_inspect_response(
    container: Container, layout: ContainerLayout, network: NetworkSettings, exec_ids: list[str]
) -> JsonObject:
    """Build the ``docker inspect`` response for a container."""
    state = container.state
    pid = container.pid
    files = {mount.target: mount.source for mount in layout.mounts}
    layers = {"LowerDir": ":".join(layout.lower_dirs), "UpperDir": layout.upper_dir}
    layers |= {"WorkDir": layout.work_dir, "MergedDir": f"/proc/{pid}/root" if pid else ""}
    attempt = container.attempts[0].number if container.attempts else 0
    return {
        "Id": container.id,
        "Created": docker_time(container.created_ns),
        "Path": container.command[0],
        "Args": container.command[1:],
        "State": {
            "Status": status_of(container),
            "Running": container.is_running or container.is_restarting,
            "Paused": container.is_paused,
            "Restarting": container.is_restarting,
            "OOMKilled": state.is_oom_killed,
            "Dead": False,
            "Pid": pid,
            "ExitCode": state.exit_code,
            "Error": state.error,
            "StartedAt": docker_time(state.started_at),
            "FinishedAt": docker_time(state.finished_at if state.started_at else 0),
            **({"Health": state.health} if state.health else {}),
        },
        "Image": container.image_id,
        "ResolvConfPath": files.get("/etc/resolv.conf", ""),
        "HostnamePath": files.get("/etc/hostname", ""),
        "HostsPath": files.get("/etc/hosts", ""),
        "LogPath": "" if container.host["LogConfig"]["Type"] == "none" else str(container.log_path),
        "Name": f"/{container.name}",
        "RestartCount": state.restarts,
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": layout.apparmor_profile,
        "ExecIDs": exec_ids or None,
        "HostConfig": {**_host_config(container.host), "Links": _links(container)},
        "GraphDriver": {"Name": "overlay2", "Data": layers},
        "Mounts": _mount_points(container),
        "Config": _config(container),
        "NetworkSettings": network,
        "Knarr": {
            "Sandbox": container.sandbox_id,
            "Container": container.cri_id,
            "Attempt": attempt,
            "Cgroup": container.cgroup,
            "WasStopped": state.was_stopped,
            **({"ServedBy": container.interceptor} if container.interceptor else {}),
        },
    }


def _config(container: Container) -> JsonObject:
    config: Config = {**container.config}
    mode = container.host["NetworkMode"]
    if endpoint := container.endpoints.get(mode):  # older clients look for its address here
        config["MacAddress"] = "" if mode in ("host", "none") else endpoint["MacAddress"]
    fields = {name: value for name, value in config.items() if name not in OMITTED or _is_set(value)}
    if health := config["Healthcheck"]:
        fields["Healthcheck"] = _omit_empty(health)
    return fields


def _host_config(host: HostConfig) -> JsonObject:
    fields = {name: value for name, value in host.items() if value or name not in HOST_OMITTED}
    if host["Mounts"]:
        fields["Mounts"] = [*map(_omit_empty, host["Mounts"])]
    if host["Init"] is None:
        del fields["Init"]
    if host["MemorySwappiness"] == -1:  # clients send these values for "not set"
        fields["MemorySwappiness"] = None
    if (host["PidsLimit"] or 0) <= 0:
        fields["PidsLimit"] = None
    is_unconfined = host["Privileged"] or "host" in (host["PidMode"], host["IpcMode"])
    if is_unconfined and "label" not in security_options(host):
        fields["SecurityOpt"] = [*(host["SecurityOpt"] or ()), "label=disable"]
    if not host["Privileged"] and security_options(host).get("systempaths") != "unconfined":
        defaults = {"MaskedPaths": MASKED, "ReadonlyPaths": READONLY}
        fields |= {name: [*paths] for name, paths in defaults.items() if fields[name] is None}
    return fields


def _links(container: Container) -> list[str] | None:
    """Format a container's links on the default bridge network as ``/TARGET:/CONTAINER/ALIAS``."""
    if container.host["NetworkMode"] != "bridge":
        return None
    links = []
    for text in container.host["Links"] or ():
        target, _, alias = text.removeprefix("/").partition(":")
        links.append(f"/{target}:/{container.name}/{alias.rpartition('/')[2] or target}")
    return links or None


def _omit_empty(struct: Mapping[str, object]) -> JsonObject:
    """Recursively remove empty fields, like Go's ``omitempty``. Nested structs are kept even if they are empty."""
    fields: JsonObject = {}
    for name, value in struct.items():
        if isinstance(value, dict) and name not in ("Labels", "Options"):  # these are maps
            fields[name] = _omit_empty(value)
        elif value:
            fields[name] = value
    return fields


def _is_set(value: object) -> bool:
    return bool(value) or (type(value) is int)


def to_list_entry(container: Container, network: NetworkSettings) -> ListEntry:
    """Build the ``docker ps`` entry for a container."""
    ports: list[Port] = []
    for text, bindings in (network.get("Ports") or {}).items():
        number, protocol = parse_port(text)
        port: Port = {"PrivatePort": number, "Type": protocol}
        if bindings:
            ports += [{**port, "IP": binding["HostIp"], "PublicPort": int(binding["HostPort"])} for binding in bindings]
        else:
            ports.append(port)
    program, *arguments = container.command
    return {
        "Id": container.id,
        "Names": [f"/{container.name}"],
        "Image": container.config["Image"],
        "ImageID": container.image_id,
        "Command": " ".join([program, *(f"'{word}'" if " " in word else word for word in arguments)]),
        "Created": container.created_ns // 10**9,
        "Ports": ports,
        "Labels": container.labels,
        "State": status_of(container),
        "Status": status_text(container),
        "HostConfig": {"NetworkMode": container.host["NetworkMode"]},
        "NetworkSettings": {"Networks": network["Networks"]},
        "Mounts": _mount_points(container),
    }


def health_summary(container: Container) -> JsonObject:
    """Return the ``Health`` field of a container's entry in ``docker ps``."""
    health = container.state.health
    return {"Status": health["Status"] if health else "none", "FailingStreak": health["FailingStreak"] if health else 0}


def status_of(container: Container) -> str:
    """Return the container state that clients see, such as "running" or "removing"."""
    return "removing" if container.is_removing and not container.is_running else container.state.status


def status_text(container: Container) -> str:
    """Return the STATUS column of ``docker ps``, such as ``Up 5 minutes (healthy)``."""
    state = container.state
    if container.is_running:
        if container.is_paused:
            health = "Paused"
        elif container.interceptor:
            health = interception.REASON
        elif state.health:
            health = state.health["Status"]
        else:
            health = ""
        suffix = f" ({'health: starting' if health == 'starting' else health})" if health else ""
        return f"Up {_since(state.started_at)}{suffix}"
    if state.status == "created":
        return "Created"
    return f"{state.status.title()} ({state.exit_code}) {_since(state.finished_at)} ago"


def _since(time_ns: int) -> str:
    return human_duration(max(time.time() - time_ns / 1e9, 0))


def _mount_points(container: Container) -> list[JsonObject]:
    short = {clean_path(target) for target in container.host["Tmpfs"] or ()}  # Docker lists these only in HostConfig
    return [_mount_point(mount) for mount in container.mounts if mount.kind != "tmpfs" or mount.target not in short]


def _mount_point(mount: Mount) -> JsonObject:
    return {
        "Type": mount.kind,
        **({"Name": mount.name, "Driver": "local"} if mount.kind == "volume" else {}),
        "Source": mount.source,
        "Destination": mount.target,
        "Mode": "" if mount.kind == "tmpfs" else mount.options,
        "RW": not mount.readonly,
        "Propagation": mount.propagation if mount.kind == "bind" else "",
    }


def check_filters(filters: Filters) -> None:
    """Raise BadRequest if a ``status``, ``health`` or ``exited`` filter has an invalid value."""
    for name, known in (("status", STATES), ("health", ("starting", "healthy", "unhealthy", "none"))):
        for value in set(filters.get(name)) - set(known):
            raise BadRequest(f"invalid filter '{name}={value}': must be one of {', '.join(known)}")
    for value in filters.get("exited"):
        if not value.removeprefix("-").isdecimal():
            raise BadRequest(f"invalid filter 'exited={value}'")


def matches_filters(
    container: Container, row: ListEntry, filters: Filters, find: Callable[[str], Container], image_ids: list[str]
) -> bool:
    """Whether a container and its list entry match the filters. ``image_ids`` are the images matching ``ancestor``."""
    networks = row["NetworkSettings"]["Networks"]
    state = container.state

    def has_port(key: Literal["PublicPort", "PrivatePort"]) -> Callable[[str], bool]:
        def test(text: str) -> bool:
            numbers, _, protocol = text.partition("/")
            first, last = (parse_port(number)[0] for number in (numbers.split("-") * 2)[:2])
            return any(
                first <= port.get(key, 0) <= last and port["Type"] == (protocol or "tcp") for port in row["Ports"]
            )

        return test

    # Unlike other filters, these two are alternatives to each other.
    port_matches = [
        *map(has_port("PublicPort"), filters.get("publish")),
        *map(has_port("PrivatePort"), filters.get("expose")),
    ]
    return (
        filters.has_labels(container.labels)
        and Filters({"label": filters.get("annotation")}).has_labels(container.host["Annotations"])
        and filters.passes("id", container.id.startswith)
        and filters.matches_regex("name", container.name, f"/{container.name}")
        and filters.matches("status", row["State"])
        and filters.matches("exited", str(state.exit_code) if state.status == "exited" else "")
        and filters.matches("health", state.health["Status"] if state.health else "none")
        and filters.passes("ancestor", lambda _: container.image_id in image_ids)
        and filters.passes("before", lambda name: container.created_ns < find(name).created_ns)
        and filters.passes("since", lambda name: container.created_ns > find(name).created_ns)
        and filters.matches(
            "volume", *(value for mount in container.mounts for value in (mount.name, mount.source, mount.target))
        )
        and filters.passes("network", lambda name: name in networks or _has_network_id(networks, name))
        and (any(port_matches) or not port_matches)
        and not filters.flag("is-task")
    )


def _has_network_id(networks: Mapping[str, EndpointSettings], prefix: str) -> bool:
    return any(endpoint.get("NetworkID", "").startswith(prefix) for endpoint in networks.values())
