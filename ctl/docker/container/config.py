"""Converts the flags of ``run`` and ``create`` to the Docker API's Config, HostConfig and NetworkingConfig.

Invalid flags raise CtlError.
"""

import os
from collections.abc import Mapping
from typing import Any

from knarr.ctl.client.engine.api import BIND_RECURSIVE
from knarr.ctl.docker import flags
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing.parser import BOOLEANS

type FlagValues = Mapping[str, Any]
"""The parsed command-line values, keyed by parameter name."""

CONFIG = {
    "image": "Image",
    "hostname": "Hostname",
    "domainname": "Domainname",
    "user": "User",
    "workdir": "WorkingDir",
    "tty": "Tty",
    "interactive": "OpenStdin",
    "stop_signal": "StopSignal",
    "stop_timeout": "StopTimeout",
}
HOST_CONFIG = {
    "auto_remove": "AutoRemove",
    "publish_all": "PublishAllPorts",
    "volumes_from": "VolumesFrom",
    "link": "Links",
    "pid": "PidMode",
    "ipc": "IpcMode",
    "uts": "UTSMode",
    "userns": "UsernsMode",
    "cgroupns": "CgroupnsMode",
    "cgroup_parent": "CgroupParent",
    "device_cgroup_rule": "DeviceCgroupRules",
    "runtime": "Runtime",
    "group_add": "GroupAdd",
    "dns_search": "DnsSearch",
    "dns_option": "DnsOptions",
    "oom_score_adj": "OomScoreAdj",
    "init": "Init",
    "read_only": "ReadonlyRootfs",
    "privileged": "Privileged",
    "cap_add": "CapAdd",
    "cap_drop": "CapDrop",
}
LIMITS = {
    "cpu_shares": "CpuShares",
    "cpu_period": "CpuPeriod",
    "cpu_quota": "CpuQuota",
    "cpuset_cpus": "CpusetCpus",
    "cpuset_mems": "CpusetMems",
}
"""Maps CPU flags to the HostConfig fields that take their values unchanged."""
HEALTH_TIMES = ("interval", "timeout", "start-period", "start-interval")
MOUNT_OPTIONS = {
    "bind-propagation": "Propagation",
    "bind-create-src": "CreateMountpoint",
    "bind-nonrecursive": "NonRecursive",
    "volume-nocopy": "NoCopy",
    "volume-subpath": "Subpath",
    "image-subpath": "Subpath",
}
"""Maps ``--mount`` options to their field names in BindOptions, VolumeOptions or ImageOptions."""


def config_of(values: FlagValues) -> dict[str, Any]:
    """The body of a request that creates a container."""
    if values["auto_remove"] and values["restart"] not in (None, "", "no"):
        fail("conflicting options: cannot specify both --restart and --rm")
    ports = flags.parse_ports(values["publish"])
    networks = _networks(values)
    is_attached = not values.get("detach")
    mode = next(iter(networks))
    return {
        **{field: values[name] for name, field in CONFIG.items()},
        "Cmd": list(values["words"]) or None,
        "Entrypoint": None if values["entrypoint"] is None else [values["entrypoint"]],
        "Env": flags.parse_env(values["env"], values["env_file"]),
        "Labels": flags.parse_labels(values["label"], values["label_file"]),
        "AttachStdin": values["interactive"] and is_attached,
        "AttachStdout": is_attached,
        "AttachStderr": is_attached,
        "StdinOnce": values["interactive"] and is_attached,
        "ExposedPorts": {port: {} for port in (*flags.parse_exposed(values["expose"]), *ports)},
        "Volumes": {text: {} for text in values["volume"] if ":" not in text},
        "Healthcheck": _health_check(values),
        "HostConfig": {**_host_config(values), "PortBindings": ports, "NetworkMode": mode},
        "NetworkingConfig": {"EndpointsConfig": networks if len(networks) > 1 or networks[mode] else {}},
    }


def _host_config(values: FlagValues) -> dict[str, Any]:
    requests = [flags.parse_gpus(text) for text in values["gpus"]]
    if cdi := [text for text in values["device"] if flags.CDI_NAME.fullmatch(text)]:
        requests.append({"Driver": "cdi", "DeviceIDs": cdi})
    fields = {
        **{field: values[name] for name, field in HOST_CONFIG.items()},
        "Binds": [parse_bind(text) for text in values["volume"] if ":" in text],
        "Mounts": [parse_mount(text) for text in values["mount"]],
        "Tmpfs": dict(text.partition(":")[::2] for text in values["tmpfs"]),
        "Devices": [flags.parse_device(text) for text in values["device"] if text not in cdi],
        "DeviceRequests": requests,
        "Dns": flags.parse_addresses(values["dns"], "--dns"),
        "ExtraHosts": [flags.parse_host(text) for text in values["add_host"]],
        "Sysctls": flags.parse_pairs(values["sysctl"], "--sysctl"),
        "Annotations": flags.parse_pairs(values["annotation"], "--annotation"),
        "ShmSize": flags.parse_size(values["shm_size"], "--shm-size"),
        "Ulimits": [*{limit["Name"]: limit for limit in map(flags.parse_ulimit, values["ulimit"])}.values()],
        "SecurityOpt": [flags.parse_security(text) for text in values["security_opt"]],
        "LogConfig": {"Type": values["log_driver"], "Config": flags.parse_pairs(values["log_opt"], "--log-opt")},
        "ConsoleSize": values.get("console_size"),
        "ContainerIDFile": os.fspath(values["cidfile"] or ""),
    }
    return _without_empty(fields) | limits_of(values)


def limits_of(values: FlagValues) -> dict[str, Any]:
    """Convert the flags that are set to the HostConfig fields that ``ctl container update`` can change."""
    swap = values["memory_swap"]
    pids = values["pids_limit"]
    if pids is not None and pids < -1:
        fail(f'invalid argument "{pids}" for "--pids-limit": expected a number of processes, or -1 for no limit')
    fields = {
        **{field: values[name] for name, field in LIMITS.items()},
        "Memory": flags.parse_size(values["memory"], "--memory"),
        "MemorySwap": -1 if swap == "-1" else flags.parse_size(swap, "--memory-swap"),
        "MemoryReservation": flags.parse_size(values["memory_reservation"], "--memory-reservation"),
        "NanoCpus": flags.parse_cpus(values["cpus"]),
        "PidsLimit": -1 if pids == 0 else pids,
        "RestartPolicy": None if values["restart"] is None else flags.parse_policy(values["restart"]),
    }
    return _without_empty(fields)


def _without_empty(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _health_check(values: FlagValues) -> dict[str, Any] | None:
    check = {"Test": values["health_cmd"] and ["CMD-SHELL", values["health_cmd"]], "Retries": values["health_retries"]}
    for name in HEALTH_TIMES:
        text = values[f"health_{name.replace('-', '_')}"]
        check[name.title().replace("-", "")] = flags.parse_duration(text, f"--health-{name}")
    if values["no_healthcheck"] and any(check.values()):
        fail("--no-healthcheck conflicts with --health-* options")
    return {"Test": ["NONE"]} if values["no_healthcheck"] else _without_empty(check) or None


def _networks(values: FlagValues) -> dict[str, dict[str, Any]]:
    """Return the EndpointSettings for each ``--network``. Flags such as ``--ip`` apply to the first network."""
    first = [(key, values[key.replace("-", "_")]) for key in ("ip", "ip6", "mac-address")]
    first += [("alias", alias) for alias in values["network_alias"]]
    networks: dict[str, dict[str, Any]] = {}
    for text in values["network"] or [""]:
        pairs = ([] if networks else first) + (flags.parse_fields(text) if "=" in text else [("name", text)])
        fields = dict(pairs)
        if "name" not in fields or fields.keys() - {"name", "alias", "ip", "ip6", "mac-address"}:
            fail(f"--network {text}: write NAME, or name=NAME with any of alias=, ip=, ip6= and mac-address=")
        name = "bridge" if fields["name"] in ("", "default") else fields["name"]
        if name in networks:
            fail(f'network "{name}" is specified multiple times')
        endpoint = {
            "Aliases": [value for key, value in pairs if key == "alias"],
            "IPAMConfig": _without_empty({"IPv4Address": fields.get("ip"), "IPv6Address": fields.get("ip6")}),
            "MacAddress": fields.get("mac-address"),
            "Links": values["link"] if not networks and name != "bridge" else None,
        }
        networks[name] = _without_empty(endpoint)
    return networks


def parse_bind(text: str) -> str:
    """Validate a ``--volume`` value, and make its source path absolute if it starts with ``.`` or ``~``."""
    if "" in text.split(":"):
        fail(f"invalid spec: {text}: empty section between colons")
    source, _, rest = text.partition(":")
    return f"{_absolute(source)}:{rest}"


def _absolute(source: str) -> str:
    if not source.startswith((".", "~")):
        return source
    return os.path.abspath(os.path.expanduser(source))  # noqa: PTH100, PTH111 (pathlib fails for an unknown user)


def parse_mount(text: str) -> dict[str, Any]:
    """Parse a ``--mount`` value into a Docker API Mount object."""
    pairs = flags.parse_fields(text)
    kind = dict(pairs).get("type", "volume")
    mount: dict[str, Any] = {"Type": kind}
    options: dict[str, Any] = {}
    for key, value in pairs:
        match key:
            case "type" | "consistency":
                pass
            case "source" | "src":
                mount["Source"] = _absolute(value)
            case "target" | "destination" | "dst":
                mount["Target"] = value
            case "readonly" | "ro":
                mount["ReadOnly"] = _boolean(key, value)
            case "bind-create-src" | "bind-nonrecursive" | "volume-nocopy":
                options[MOUNT_OPTIONS[key]] = _boolean(key, value)
            case "bind-propagation" | "volume-subpath" | "image-subpath":
                options[MOUNT_OPTIONS[key]] = value
            case "bind-recursive" if value in BIND_RECURSIVE:
                options |= BIND_RECURSIVE[value]
            case "volume-label":
                options.setdefault("Labels", {}).update(flags.parse_pairs([value], f"--mount {text}"))
            case "volume-driver":
                options.setdefault("DriverConfig", {})["Name"] = value
            case "volume-opt":
                driver = options.setdefault("DriverConfig", {})
                driver.setdefault("Options", {}).update(flags.parse_pairs([value], f"--mount {text}"))
            case "tmpfs-size":
                options["SizeBytes"] = flags.parse_size(value, key)
            case "tmpfs-mode" if value and set(value) <= set("01234567"):
                options["Mode"] = int(value, 8)
            case _:
                fail(f"--mount {text}: unknown option {key}{f'={value}' if '-' in key and value else ''}")
        if "-" in key and not key.startswith(f"{kind}-"):
            fail(f"--mount {text}: {key} is not valid for type {kind}")
    if not mount.get("Target"):
        fail(f"--mount {text}: target is required")
    return mount | ({f"{kind.title()}Options": options} if options else {})


def _boolean(name: str, value: str) -> bool:
    if value and value not in BOOLEANS:
        fail(f"--mount: invalid value for {name}: {value}: must be true or false")
    return BOOLEANS.get(value, True)
