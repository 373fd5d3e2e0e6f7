"""The Compose file schema. ``Expander`` validates fields and expands short syntax to long syntax.

A shape describes what a field may hold:

    {key: shape}        a mapping with these keys; the key ``*`` stands for any
    [shape]             a list
    (function, shape)   the function expands a short form, and the shape applies to its result
    function            converts a value, or raises ValueError

The functions are in ``scalars.py`` and ``short_syntax.py``. Source: the Compose Specification.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from knarr.ctl.projects.compose import scalars, short_syntax
from knarr.ctl.projects.compose.commands import split_command
from knarr.ctl.projects.compose.scalars import (
    HostPath,
    Warned,
    count,
    duration,
    flag,
    integer,
    one_of,
    path,
    size,
    string,
    text,
)
from knarr.ctl.projects.compose.short_syntax import Several, as_list, as_mapping, distinct, names, pairs

Data = dict[str, Any]
"""An untyped dict, such as a partly merged Compose file or an Engine API request body."""

_RESTORED_BY_NULL = ("command", "entrypoint")
"""The keys for which null means "use the image's default"."""
_MAY_BE_NULL = ("deploy", "develop", "pid", "include", "umask")
"""The keys that Docker Compose allows to be null, and that are then ignored."""


class SpelledPath(str):
    """An absolute path that remembers how ``config --no-path-resolution`` prints it."""

    spelling: str


class Item(dict[str, Any]):
    """A list item of a Compose file, expanded to the long syntax.

    ``written`` is the item as it appears in the file. It is kept because Docker Compose compares items in their
    original form when it merges certain lists.
    """

    written: object


@dataclass(frozen=True)
class Expander:
    """Converts the content of a Compose file to its long form. Relative paths are resolved against ``directory``."""

    directory: Path
    warn: Callable[[str], None]
    keeps_absolute_paths: bool = False
    """Whether an absolute path stays as it was written, for example with a final slash."""
    keeps_variables: bool = False
    """Whether to leave values that contain ``$`` unchecked and unchanged, because interpolation was skipped."""
    spelling_base: str | None = None
    """If not None, each path becomes a SpelledPath, whose spelling is relative to the project's directory.

    The value is the way from there to ``directory``, or an empty string to keep the spelling of the file.
    """

    def expand(self, value: object, shape: Any, at: str = "") -> Any:
        """Return ``value`` in its long form. Raises ValueError with the path of the invalid field below ``at``."""
        if isinstance(shape, tuple):
            return self._expand_short_form(value, shape, at)
        if isinstance(shape, list):
            return self._expand_list(value, shape[0], at)
        if isinstance(shape, dict):
            return self._expand_mapping({} if value is None else value, shape, at)
        if self._is_kept(str(value)):
            return value
        result = self._call(shape, value, at)
        return self._resolve(result) if isinstance(result, HostPath) else result

    def _is_kept(self, value: object) -> bool:
        return self.keeps_variables and isinstance(value, str) and "$" in value

    def _resolve(self, host_path: HostPath) -> str:
        if self.keeps_absolute_paths and host_path.startswith("/"):
            return str(host_path)
        expanded = os.path.expanduser(host_path)  # noqa: PTH111 (pathlib fails for an unknown user)
        absolute = short_syntax.clean_path(str(self.directory / expanded))
        if self.spelling_base is None:
            return absolute
        spelled = SpelledPath(absolute)
        spelled.spelling = str(host_path)
        if self.spelling_base:
            spelled.spelling = short_syntax.clean_path(str(Path(self.spelling_base, expanded)))
        return spelled

    def _call(self, function: Callable[[Any], Any], value: object, at: str) -> object:
        try:
            result = function(value)
        except ValueError as err:
            raise ValueError(f"{at}: {err}") from None
        if not isinstance(result, Warned):
            return result
        self.warn(f"{at}: {result.warning}")
        return result.value

    def _expand_short_form(self, value: object, shape: tuple[Any, ...], at: str) -> Any:
        function, long_shape = shape
        if function is split_command and self._is_kept(value):
            return value
        expanded = self._call(function, value, at)
        if isinstance(expanded, Several):
            return Several(self.expand(item, long_shape, at) for item in expanded)
        return self.expand(expanded, long_shape, at)

    def _expand_list(self, value: object, item_shape: object, at: str) -> list[Any]:
        if not isinstance(value, list):
            raise ValueError(f"{at} must be a list: begin each item with '- '")
        result: list[Any] = []
        for index, item in enumerate(value):
            if item is None:
                raise ValueError(f"{at}[{index}] is empty: remove the item")
            expanded = item if self._is_kept(item) else self.expand(item, item_shape, f"{at}[{index}]")
            if isinstance(expanded, dict):
                expanded = Item(expanded)
                expanded.written = item
            result += expanded if isinstance(expanded, Several) else [expanded]
        return result

    def _expand_mapping(self, value: object, shape: Data, at: str) -> Data:
        if not isinstance(value, dict):
            raise ValueError(f"{at or 'the file'} must be a mapping: write 'name: value', with a space after the colon")
        result = {}
        for key, item in value.items():
            field = f"{at}.{key}".lstrip(".")
            if "*" in shape or (key in shape and item is not None):
                result[key] = self.expand(item, shape.get("*") or shape[key], field)
            elif key.startswith("x-") or (key in shape and key in _RESTORED_BY_NULL):
                result[key] = item
            elif key not in shape:
                raise ValueError(f"unknown field {field}: {_advise_on_unknown(key, item, shape)}")
            elif key not in _MAY_BE_NULL:
                self.warn(f"{field} has no value. {scalars.REFUSED_BY_COMPOSE} unless the key is inherited: remove it")
        return result


def _advise_on_unknown(key: str, value: object, shape: Data) -> str:
    """Return a hint for an unknown key. Suggest checking the indentation only if the key would fit another level."""
    newer = "If it is a new Compose key, remove it or upgrade knarr"
    if matches := get_close_matches(key, shape, 1):
        return f"did you mean {matches[0]}? {newer}"
    is_service = isinstance(value, dict) and bool(value.keys() & {"image", "build"})
    if is_service or any(key in other for other in (FILE, _SERVICE, _BUILD, _DEPLOY, _HEALTH)):
        return f"it seems to belong at another level, so check its indentation. {newer}"
    return f"this version of knarr does not know it. {newer}"


def _any(value: object) -> object:
    return value


def _all(shape: object, keys: str) -> Data:
    return dict.fromkeys(keys.split(), shape)


_LABELS = (pairs, {"*": lambda value: "" if value is None else text(value)})
_VARIABLES = (pairs, {"*": lambda value: None if value is None else text(value)})
_OPTIONS = (short_syntax.options, {"*": lambda value: "" if value is None else scalars.string_or_number(value)})
_TEXTS = (as_list, [string])
_HOSTS = (short_syntax.hosts, [(short_syntax.host, string)])
_FILE_USE = {**_all(string, "source target"), **_all(scalars.owner_id, "uid gid"), "mode": scalars.file_mode}
_FILES = [(as_mapping("source"), _FILE_USE)]
_HOOK = {
    "command": (split_command, [string]),
    **_all(string, "user working_dir"),
    "privileged": flag,
    "environment": _VARIABLES,
}
_REQUEST = {
    "count": lambda value: -1 if value == "all" else integer(value),
    "driver": string,
    "options": _LABELS,
    **_all([string], "capabilities device_ids"),
}
_RESOURCES = {
    "cpus": scalars.number,
    "memory": scalars.quoted_size,
    "pids": integer,
    "devices": [_REQUEST],
    "generic_resources": [{"discrete_resource_spec": {"kind": string, "value": integer}}],
}
_BUILD = {
    "context": scalars.build_context,
    "additional_contexts": (pairs, {"*": scalars.build_context}),
    "args": _VARIABLES,
    "labels": _LABELS,
    "secrets": _FILES,
    "extra_hosts": _HOSTS,
    "shm_size": size,
    "ulimits": {"*": short_syntax.ulimit},
    "ssh": (short_syntax.ssh_keys, [string]),
    "no_cache_filter": _TEXTS,
    **_all(scalars.string_or_flag, "provenance sbom"),
    **_all(string, "dockerfile dockerfile_inline target network isolation"),
    **_all([string], "cache_from cache_to tags platforms entitlements"),
    **_all(flag, "no_cache pull privileged"),
}
_ROLLOUT = {
    "parallelism": count,
    **_all(duration, "delay monitor"),
    "failure_action": string,
    "max_failure_ratio": scalars.number,
    "order": one_of("start-first", "stop-first"),
}
_DEPLOY = {
    "replicas": count,
    "labels": _LABELS,
    "resources": _all(_RESOURCES, "limits reservations"),
    "restart_policy": {"condition": string, "max_attempts": count, **_all(duration, "delay window")},
    "placement": {"constraints": [string], "preferences": [{"spread": string}], "max_replicas_per_node": count},
    **_all(string, "mode endpoint_mode"),
    **_all(_ROLLOUT, "rollback_config update_config"),
}
_HEALTH = {
    "test": (lambda value: ["CMD-SHELL", value] if isinstance(value, str) else value, [string]),
    "retries": count,
    "disable": flag,
    **_all(duration, "interval timeout start_period start_interval"),
}
_MOUNT = {
    "type": one_of("bind", "volume", "tmpfs", "image", "npipe", "cluster"),
    **_all(string, "source target consistency"),
    "read_only": flag,
    "tmpfs": {"size": size, "mode": scalars.tmpfs_mode},
    "image": {"subpath": string},
    "bind": {
        "create_host_path": flag,
        "recursive": one_of("enabled", "disabled", "writable", "readonly"),
        **_all(string, "propagation selinux"),
    },
    "volume": {"nocopy": flag, "subpath": string, "labels": _LABELS},
}
_ENDPOINT = {
    **_all(string, "ipv4_address ipv6_address mac_address interface_name"),
    **_all([string], "aliases link_local_ips"),
    **_all(scalars.priority, "priority gw_priority"),
    "use_service_name_alias": flag,
    "driver_opts": _OPTIONS,
}
_DEPENDENCY = {
    "condition": one_of("service_started", "service_healthy", "service_completed_successfully"),
    **_all(flag, "restart required"),
}
_WATCH = {
    "path": path,
    **_all(string, "action target"),
    **_all(_TEXTS, "ignore include"),
    "exec": _HOOK,
    "initial_sync": flag,
}
_BLOCK_RATES = [{"path": string, "rate": size}]
_BLOCK_IO = {
    "weight": count,
    "weight_device": [{"path": string, "weight": count}],
    **_all(_BLOCK_RATES, "device_read_bps device_read_iops device_write_bps device_write_iops"),
}
_PORT = {
    "target": integer,
    "published": scalars.string_or_number,
    "host_ip": scalars.host_address,
    **_all(string, "protocol mode name app_protocol"),
}
_SERVICE = {
    **_all(string, "image hostname domainname user working_dir platform pull_refresh_after"),
    **_all(string, "network_mode ipc pid uts userns_mode cgroup_parent cpuset mac_address"),
    **_all(string, "stop_signal runtime isolation"),
    **_all(flag, "attach init privileged read_only stdin_open tty oom_kill_disable use_api_socket"),
    **_all(count, "scale cpu_count"),
    **_all(scalars.truncated, "cpu_shares cpu_quota cpu_period cpu_rt_period cpu_rt_runtime pids_limit"),
    **_all(size, "mem_limit mem_reservation memswap_limit shm_size"),
    **_all([string], "cap_add cap_drop dns_opt links profiles"),
    **_all((distinct, [string]), "device_cgroup_rules external_links security_opt volumes_from"),
    **_all(_TEXTS, "dns_search tmpfs"),
    **_all(_LABELS, "labels annotations sysctls"),
    **_all((split_command, [string]), "command entrypoint"),
    **_all(_FILES, "secrets configs"),
    **_all([_HOOK], "post_start pre_stop"),
    "blkio_config": _BLOCK_IO,
    "build": (as_mapping("context"), _BUILD),
    "cgroup": one_of("host", "private"),
    "container_name": scalars.container_name,
    "cpu_percent": scalars.between(0, 100),
    "cpus": scalars.number,
    "credential_spec": _all(string, "config file registry"),
    "depends_on": (names(condition="service_started", required=True), {"*": _DEPENDENCY}),
    "deploy": _DEPLOY,
    "develop": {"watch": [_WATCH]},
    "devices": [(short_syntax.device, _all(string, "source target permissions"))],
    "dns": (short_syntax.dns_servers, [string]),
    "env_file": (as_list, [(as_mapping("path"), {"path": path, "required": flag, "format": one_of("raw")})]),
    "environment": _VARIABLES,
    "expose": [scalars.exposed_port],
    "extends": (as_mapping("service"), {"service": string, "file": path}),
    "extra_hosts": _HOSTS,
    "gpus": (lambda value: [{"count": -1}] if value == "all" else value, [_REQUEST]),
    "group_add": (distinct, [scalars.string_or_number]),
    "healthcheck": _HEALTH,
    "label_file": (as_list, [path]),
    "logging": {"driver": string, "options": _OPTIONS},
    "mem_swappiness": integer,
    "models": (names(), {"*": _all(string, "endpoint_var model_var")}),
    "networks": (names(), {"*": _ENDPOINT}),
    "oom_score_adj": scalars.between(-1000, 1000),
    "ports": [(short_syntax.port, _PORT)],
    "provider": {"type": string, "options": {"*": (as_list, [text])}},
    "pull_policy": scalars.pull_policy,
    "restart": scalars.restart_policy,
    "stop_grace_period": duration,
    "storage_opt": _OPTIONS,
    "ulimits": {"*": short_syntax.ulimit},
    "umask": scalars.string_or_number,
    "volumes": [(short_syntax.mount, _MOUNT)],
}
_ONLY_FOR_SERVICES = (
    *("attach", "build", "container_name", "depends_on", "deploy", "develop", "expose", "extends", "external_links"),
    *("healthcheck", "links", "ports", "post_start", "pre_stop", "profiles", "provider", "restart", "scale"),
    *("stdin_open", "tty"),
)
CONTAINER = {key: shape for key, shape in _SERVICE.items() if key not in _ONLY_FOR_SERVICES}
"""The keys of a service that a ``pre_start`` hook can also have."""
_SERVICE["pre_start"] = [{**CONTAINER, "per_replica": flag}]
_RESOURCE = {
    **_all(string, "name driver"),
    "labels": _LABELS,
    "driver_opts": _OPTIONS,
    "external": flag,
}
_POOL = {**_all(string, "subnet ip_range gateway"), "aux_addresses": _OPTIONS}
_NETWORK = {
    **_RESOURCE,
    **_all(flag, "internal attachable enable_ipv4 enable_ipv6"),
    "ipam": {"driver": string, "options": _OPTIONS, "config": [_POOL]},
}
_SECRET = {**_RESOURCE, "file": path, **_all(string, "environment template_driver")}
FILE = {
    **_all(string, "name version"),
    "include": [(as_mapping("path"), {**_all((as_list, [path]), "path env_file"), "project_directory": path})],
    "services": {"*": _SERVICE},
    "networks": {"*": (short_syntax.resource, _NETWORK)},
    "volumes": {"*": (short_syntax.resource, _RESOURCE)},
    "secrets": {"*": (short_syntax.resource, _SECRET)},
    "configs": {"*": (short_syntax.resource, {**_SECRET, "content": string})},
    **_all(_any, "models jobs"),
}
"""The schema of a complete Compose file."""
