"""Translates services and networks into the bodies of the Engine API's requests.

Labels and names are those of ``docker compose``, so each of the two programs manages the other's projects.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

from knarr.ctl.client.engine.api import BIND_RECURSIVE
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.labels import DEPENDS_ON, DIRECTORY, FILES, HASH, LABEL, ONE_OFF, PROJECT, SERVICE
from knarr.ctl.projects.compose.model import (
    BindOptions,
    Hook,
    Resource,
    ResourceKind,
    Service,
    model_of,
)
from knarr.ctl.projects.compose.project import FILE_KINDS, Project, restart_policy_of
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.compose.supported_keys import REFUSED, UP
from knarr.formats.units import parse_duration

_UNHASHED = ("build", "pull_policy", "scale", "deploy", "depends_on", "profiles", "develop")


def _table(text: str) -> dict[str, str]:
    """Parse ``field:ApiName`` words into a mapping. If the API name is omitted, the field is converted to CamelCase."""
    return {
        field: name or field.title().replace("_", "") for field, _, name in (x.partition(":") for x in text.split())
    }


_CONFIG = _table("hostname domainname user tty working_dir entrypoint stop_signal command:Cmd stdin_open:OpenStdin")
_HOST = _table(
    "annotations cap_add cap_drop init sysctls dns dns_search dns_opt:DnsOptions security_opt storage_opt privileged "
    "runtime group_add oom_score_adj oom_kill_disable pids_limit cgroup_parent cpu_shares cpu_quota cpu_period "
    "cpu_rt_period:CpuRealtimePeriod cpu_rt_runtime:CpuRealtimeRuntime cpuset:CpusetCpus device_cgroup_rules "
    "mem_swappiness:MemorySwappiness read_only:ReadonlyRootfs cgroup:CgroupnsMode userns_mode network_mode ipc:IpcMode "
    "pid:PidMode uts:UTSMode volumes_from cpu_count cpu_percent isolation"
)
_SIZES = _table("shm_size mem_limit:Memory mem_reservation:MemoryReservation memswap_limit:MemorySwap")
_TIMES = _table("interval timeout start_period start_interval")
_ADDRESSES = _table("ipv4_address:IPv4Address ipv6_address:IPv6Address link_local_ips:LinkLocalIPs")
_ENDPOINT = _table("mac_address driver_opts gw_priority")
_NETWORK = _table("name driver driver_opts:Options internal attachable enable_ipv4:EnableIPv4 enable_ipv6:EnableIPv6")
_POOL = _table("subnet gateway ip_range:IPRange aux_addresses:AuxiliaryAddresses")
_REQUEST = _table("driver count options device_ids:DeviceIDs")
_BRIDGES = ("", "bridge", "default")
_IFNAME = "com.docker.network.endpoint.ifname"
_DEVICE = _table("source:PathOnHost target:PathInContainer permissions:CgroupPermissions")


def ignored_keys(project: Project, service: Service) -> list[str]:
    """Return the service keys that have no effect, either always or in combination with other keys."""
    keys = [key for key in UP.unsupported("services", service) if key not in REFUSED and not key.startswith("build.")]
    for kind in FILE_KINDS:
        mounted = [use for use in service.get(kind, ()) if "file" in project.model[kind][use["source"]]]
        keys += [f"{kind}.{key} of a file" for key in ("uid", "gid", "mode") if any(key in use for use in mounted)]
    if service.get("network_mode", "bridge") not in _BRIDGES:
        keys += [f"{key} with network_mode" for key in ("mac_address", "links") if service.get(key)]
    restart = service.get("deploy", {}).get("restart_policy", {})
    if "max_attempts" in restart and restart.get("condition") != "on-failure":
        keys.append("deploy.restart_policy.max_attempts without on-failure")
    return keys


def ignored_resource_keys(section: ResourceKind, resource: Resource) -> list[str]:
    """The keys of a network, volume, secret or config that have no effect."""
    if not resource.get("external"):
        return UP.unsupported(section, resource)
    keys = (key for key in resource if key not in ("name", "external") and not key.startswith("x-"))
    return [f"{key} of an external {section[:-1]}" for key in keys]


def _map_fields(
    fields: Mapping[str, object], table: Mapping[str, str], convert: Callable[[Any], object] = lambda value: value
) -> Data:
    return {name: convert(fields[field]) for field, name in table.items() if fields.get(field) is not None}


def network_body(project: Project, key: str) -> Data:
    """The body of ``POST /networks/create``."""
    network = project.model["networks"][key]
    ipam = network.get("ipam", {})
    pools = [_map_fields(pool, _POOL) for pool in ipam.get("config", ())]
    return _map_fields(network, _NETWORK) | {
        "Labels": network.get("labels", {}) | {PROJECT: project.name, f"{LABEL}.network": key},
        "IPAM": {"Driver": ipam.get("driver", "default"), "Options": ipam.get("options"), "Config": pools},
    }


def volume_body(project: Project, key: str) -> Data:
    """The body of ``POST /volumes/create``."""
    volume = project.model["volumes"][key]
    labels = volume.get("labels", {}) | {PROJECT: project.name, f"{LABEL}.volume": key}
    return _map_fields(volume, _table("name driver driver_opts")) | {"Labels": labels}


def container_body(project: Project, name: str, service: Service, aliases: list[str]) -> Data:
    """Return the body for ``POST /containers/create``. Raises CtlError for an unsupported field.

    References to other services must already have been resolved to containers.
    """
    for field in REFUSED:
        if service.get(field):
            fail(f'service "{name}": ctl compose does not support {field}: remove it, or use docker compose')
    for kind in FILE_KINDS if service.get("read_only") else ():
        for use in service.get(kind, ()):
            if project.model[kind][use["source"]].keys() & {"environment", "content"}:
                fail(
                    f'service "{name}" is read-only, so the {kind[:-1]} {use["source"]} cannot be copied into it: '
                    f"define the {kind[:-1]} with 'file', or remove read_only"
                )
    bindings: Data = {}
    for port in service.get("ports", ()):
        binding = {"HostIp": port.get("host_ip", ""), "HostPort": port.get("published", "")}
        bindings.setdefault(f"{port['target']}/{port['protocol']}", []).append(binding)
    endpoints = _endpoints(project, name, service, aliases)
    host = {"NetworkMode": next(iter(endpoints), ""), "PortBindings": bindings} | _host_config(service)
    if _is_on_default_bridge(service) and service.get("links"):  # it has no DNS, so links are lines in /etc/hosts
        host["Links"] = service["links"]
    body: Data = _map_fields(service, _CONFIG) | {
        "Image": project.image_of(name),
        "Env": variables_of(service),
        "Labels": service.get("labels", {}) | _labels(project, name, service),
        "ExposedPorts": {port: {} for port in (*bindings, *_exposed_ports(service))},
        "AttachStdout": True,
        "AttachStderr": True,
        "HostConfig": host | _mounts(project, service),
        "NetworkingConfig": {"EndpointsConfig": endpoints},
    }
    if health := service.get("healthcheck"):
        test = ["NONE"] if health.get("disable") else health.get("test")
        body["Healthcheck"] = {
            "Test": test,
            "Retries": health.get("retries", 0),
            **_map_fields(health, _TIMES, parse_duration),
        }
    if "stop_grace_period" in service:
        body["StopTimeout"] = parse_duration(service["stop_grace_period"]) // 10**9
    return body


def exec_body(hook: Hook) -> Data:
    """The body of ``POST /containers/ID/exec``."""
    body: Data = {"Cmd": hook.get("command"), "Env": variables_of(hook), "Privileged": hook.get("privileged", False)}
    return body | {"User": hook.get("user", ""), "WorkingDir": hook.get("working_dir", "")}


def variables_of(service: Service | Hook) -> list[str]:
    """Return ``NAME=VALUE`` strings. A name without a value unsets the image's variable."""
    return [name if value is None else f"{name}={value}" for name, value in service.get("environment", {}).items()]


def config_hash(project: Project, name: str, service: Service, is_legacy: bool = False) -> str:
    """Return a hash of the settings that require recreating a container when they change.

    ``is_legacy`` selects the hash of version 0.2, which also covers network and volume settings and linked containers.
    """
    if not is_legacy and "links" in service:
        declared = project.services[name]
        service = service | {"links": [*declared.get("links", ()), *declared.get("external_links", ())]}
    settings: list[object] = [
        {key: value for key, value in service.items() if key not in _UNHASHED},
        _host_config(service),
    ]
    for kind, key in project.references(name):
        resource = project.model[kind][key]
        if kind != "secrets":
            settings.append(resource if is_legacy or kind == "configs" else {"name": resource["name"]})
    return sha256(json.dumps(settings, sort_keys=True).encode()).hexdigest()


def _labels(project: Project, name: str, service: Service) -> dict[str, str]:
    dependencies = service.get("depends_on", {}).items()
    return {
        PROJECT: project.name,
        SERVICE: name,
        ONE_OFF: "False",
        HASH: config_hash(project, name, service),
        DEPENDS_ON: ",".join(f"{k}:{v['condition']}:{json.dumps(v.get('restart', False))}" for k, v in dependencies),
        FILES: ",".join(map(str, project.files)),
        DIRECTORY: str(project.directory),
    }


def project_of(containers: Sequence[Mapping[str, str]]) -> Project:
    """Reconstruct a project's services and dependencies from its containers' labels."""
    services: dict[str, Service] = {}
    for labels in containers:
        uses = [text.split(":") for text in labels.get(DEPENDS_ON, "").split(",") if ":" in text]
        services[labels[SERVICE]] = {
            "depends_on": {
                use[0]: {"condition": use[1], "required": True, "restart": "true" in use[2:]} for use in uses
            }
        }
    return Project(containers[0][PROJECT], Path(), [], {}, model_of(services), {})


def _exposed_ports(service: Service) -> list[str]:
    ports = []
    for text in service.get("expose", ()):
        numbers, _, protocol = text.partition("/")
        first, _, last = numbers.partition("-")
        ports += [f"{port}/{protocol or 'tcp'}" for port in range(int(first), int(last or first) + 1)]
    return ports


def _is_on_default_bridge(service: Service) -> bool:
    return not service.get("networks") and service.get("network_mode") in _BRIDGES


def _endpoints(project: Project, name: str, service: Service, aliases: list[str]) -> Data:
    """The endpoint settings by network name, highest priority first."""
    endpoints: Data = {}
    if _is_on_default_bridge(service):
        return {"bridge": {"MacAddress": service["mac_address"]}} if service.get("mac_address") else {}
    for key, use in sorted(
        service.get("networks", {}).items(), key=lambda pair: (-pair[1].get("priority", 0), pair[0])
    ):
        # Compose gives the service's MAC address to the network with the highest priority.
        if not endpoints and "mac_address" in service:
            use = {"mac_address": service["mac_address"], **use}
        if "interface_name" in use:
            use = use | {"driver_opts": use.get("driver_opts", {}) | {_IFNAME: use["interface_name"]}}
        endpoints[project.model["networks"][key]["name"]] = _map_fields(use, _ENDPOINT) | {
            "Aliases": [*aliases, *(use.get("aliases", ()) if name in aliases else ())],
            "IPAMConfig": _map_fields(use, _ADDRESSES) or None,
            "Links": service.get("links"),
        }
    return endpoints


def _host_config(service: Service) -> Data:
    """The HostConfig, without ports and mounts."""
    deploy = service.get("deploy", {})
    logging = service.get("logging", {})
    limits, reserved = (deploy.get("resources", {}).get(key, {}) for key in ("limits", "reservations"))
    policy, retries = restart_policy_of(service)
    ulimits = {k: v if isinstance(v, dict) else {"soft": v, "hard": v} for k, v in service.get("ulimits", {}).items()}
    devices = service.get("devices", ())
    requests = [
        {"capabilities": ["gpu"], **request} for request in (*service.get("gpus", ()), *reserved.get("devices", ()))
    ]
    cdi_names = [device["source"] for device in devices if "=" in device["source"]]  # CDI device names
    return {
        **_map_fields(service, _HOST),
        **_map_fields(service, _SIZES, int),
        **_map_fields(limits, _table("memory pids:PidsLimit"), int),
        **_map_fields(reserved, _table("memory:MemoryReservation"), int),
        "NanoCpus": round(limits.get("cpus", service.get("cpus", 0)) * 10**9),
        "RestartPolicy": {"Name": policy or "no", "MaximumRetryCount": retries},
        "LogConfig": {"Type": logging.get("driver", ""), "Config": logging.get("options")},
        "ExtraHosts": [host.replace("=", ":", 1) for host in service.get("extra_hosts", ())],
        "Tmpfs": dict(text.partition(":")[::2] for text in service.get("tmpfs", ())),
        "Ulimits": [{"Name": name, "Soft": limit["soft"], "Hard": limit["hard"]} for name, limit in ulimits.items()],
        "Devices": [_map_fields(device, _DEVICE) for device in devices if device["source"] not in cdi_names],
        "DeviceRequests": [
            *([{"Driver": "cdi", "DeviceIDs": cdi_names}] if cdi_names else ()),
            *(
                {"Count": 0 if "device_ids" in request else -1, "Capabilities": [request["capabilities"]]}
                | _map_fields(request, _REQUEST)
                for request in requests
            ),
        ],
    }


def _bind_options(bind: BindOptions) -> Data:
    """Return a mount's BindOptions. By default, a missing host path is created."""
    creates = {"CreateMountpoint": True} if bind.get("create_host_path", True) else {}
    return _map_fields(bind, _table("propagation")) | BIND_RECURSIVE[bind.get("recursive", "enabled")] | creates


def _mounts(project: Project, service: Service) -> Data:
    """Return the ``Binds`` and ``Mounts`` fields of a container's HostConfig."""
    binds = []
    mounts = []
    for mount in service.get("volumes", ()):
        source = mount.get("source", "")
        bind = mount.get("bind", {})
        volume = mount.get("volume", {}) if mount["type"] == "volume" else {}
        if mount["type"] == "bind" and bind.get("create_host_path") and "recursive" not in bind:
            options = ["ro" if mount.get("read_only") else "rw", bind.get("selinux"), bind.get("propagation")]
            binds.append(f"{source}:{mount['target']}:{','.join(filter(None, options))}")
            continue
        if mount["type"] == "volume" and source:
            source = project.model["volumes"][source]["name"]
        groups = {
            "BindOptions": _bind_options(bind) if mount["type"] == "bind" else {},
            "VolumeOptions": _map_fields(volume, _table("nocopy:NoCopy subpath labels")),
            "TmpfsOptions": _map_fields(mount.get("tmpfs", {}), _table("size:SizeBytes mode"), int),
        }
        common = {**_map_fields(mount, _table("type target read_only")), "Source": source}
        mounts.append(common | {name: group for name, group in groups.items() if group})
    for target, _, resource in project.files_of(service):
        if resource.get("external"):
            fail(f"{resource['name']} is external, which needs a swarm: specify a file or an environment variable")
        if "file" in resource:
            mounts.append({"Type": "bind", "Source": resource["file"], "Target": target, "ReadOnly": True})
    return {"Binds": binds, "Mounts": mounts}
