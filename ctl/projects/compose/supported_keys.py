"""Lists the Compose keys that each command supports, and warns about any other keys that are set.

Each table has a space-separated string of key paths per section. A path such as ``networks.aliases`` is relative to a
service or resource, and omits list indexes and names. ``KEY=A|B`` means that only those values are supported.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import cache

from knarr.ctl.projects.compose.schema import FILE
from knarr.ctl.projects.progress import warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

RESOLVED = "extends env_file label_file profiles"
"""The keys of a service that the loader applies, for all commands."""
REFUSED = ("provider", "models", "use_api_socket", "credential_spec", "blkio_config")
"""The service keys that make ``up`` fail."""


@dataclass(frozen=True)
class Support:
    """The keys that one command supports, by section."""

    implemented: Mapping[str, str]
    """The implemented keys. Only leaf keys are listed, so that a new nested key is not accepted by accident."""
    no_action: Mapping[str, str]
    """The keys that need no action, because they are informational, belong to another command, or match the default."""

    def unsupported(self, section: str, item: Mapping[str, object]) -> list[str]:
        """Return the unsupported keys of a service or resource. A wholly unsupported subtree is listed once."""
        supported = self.supported(section)
        return sorted({*_find_unsupported(item, FILE[section]["*"], "", supported, groups_of(tuple(supported)))})

    def supported(self, section: str) -> dict[str, list[str]]:
        """Map a section's supported keys to their allowed values. An empty list allows any value."""
        return parse_table(f"{self.implemented.get(section, '')} {self.no_action.get(section, '')}")


@cache
def parse_table(words: str) -> dict[str, list[str]]:
    """Parse a string of ``KEY`` and ``KEY=A|B`` words into a dict. An empty list allows any value."""
    pairs = (word.partition("=") for word in words.split())
    return {key: values.split("|") if values else [] for key, _, values in pairs}


@cache
def groups_of(keys: tuple[str, ...]) -> set[str]:
    """Return all parent paths of the dotted ``keys``, including the empty root path."""
    return {".".join(key.split(".")[:length]) for key in keys for length in range(key.count(".") + 1)} | {""}


def keys_of_section(section: str) -> dict[str, bool]:
    """Map every valid key path in a section to whether it is a leaf key."""

    def walk(shape: object, prefix: str) -> dict[str, bool]:
        if isinstance(shape, tuple | list):
            return walk(shape[-1], prefix)
        if not isinstance(shape, dict) or "*" in shape:
            return walk(shape["*"], prefix) if isinstance(shape, dict) else {}
        keys: dict[str, bool] = {}
        for key, inner in shape.items():
            nested = walk(inner, f"{prefix}{key}.")
            keys |= {prefix + key: not nested, **nested}
        return keys

    return walk(FILE[section], "")


def _find_unsupported(
    value: Any, shape: Any, path: str, supported: Mapping[str, list[str]], groups: set[str]
) -> Iterator[str]:
    if path in supported:
        if supported[path] and str(value).lower() not in supported[path]:
            yield f"{path}={value}"
    elif path not in groups:
        yield path
    elif isinstance(shape, tuple):
        yield from _find_unsupported(value, shape[1], path, supported, groups)
    elif isinstance(shape, list) or "*" in shape:
        inner, items = (shape[0], value) if isinstance(shape, list) else (shape["*"], value.values())
        for item in items:
            yield from _find_unsupported(item, inner, path, supported, groups)
    else:
        for key in filter(shape.__contains__, value):  # the others are extensions
            yield from _find_unsupported(value[key], shape[key], f"{path}.{key}".lstrip("."), supported, groups)


def _nested_keys(parents: str, keys: str) -> str:
    return " ".join(f"{parent}.{key}" for parent in parents.split() for key in keys.split())


def _join(*parts: str) -> str:
    return " ".join(parts)


_COMMON = _join(
    "image command entrypoint environment working_dir tty stdin_open user group_add cap_add cap_drop privileged",
    "read_only security_opt sysctls hostname container_name extra_hosts links labels annotations scale deploy.replicas",
    "cpus mem_limit mem_reservation shm_size tmpfs stop_grace_period networks.aliases depends_on.condition",
    _nested_keys("deploy.resources.limits", "cpus memory"),
    "deploy.resources.reservations.memory",
    _nested_keys("healthcheck", "test interval timeout retries disable"),
    _nested_keys("ports", "target published host_ip protocol"),
    _nested_keys("volumes", "type source target read_only volume.subpath tmpfs.size"),
    _nested_keys("secrets configs", "source target mode"),
)
_COMMON_NO_ACTION = f"{RESOLVED} develop deploy.mode=replicated volumes.consistency volumes.bind.selinux"
_FILES = {"secrets": "file environment external name", "configs": "file environment content external name"}

UP = Support(
    implemented={
        "services": _join(
            _COMMON,
            "platform attach restart init domainname stop_signal expose mac_address external_links volumes_from",
            "pull_policy=always|never|missing|if_not_present|build",
            "network_mode ipc pid uts userns_mode cgroup cgroup_parent runtime isolation dns dns_opt dns_search",
            "cpuset cpu_shares cpu_quota cpu_period cpu_count cpu_percent cpu_rt_period cpu_rt_runtime pids_limit",
            "memswap_limit mem_swappiness oom_score_adj oom_kill_disable storage_opt device_cgroup_rules ulimits",
            _nested_keys(
                "build", "context dockerfile dockerfile_inline args labels tags target network no_cache pull ssh"
            ),
            _nested_keys("build", "extra_hosts platforms additional_contexts secrets.source secrets.target"),
            _nested_keys("build", "shm_size no_cache_filter"),
            _nested_keys("deploy", "resources.limits.pids restart_policy.condition restart_policy.max_attempts"),
            _nested_keys("gpus deploy.resources.reservations.devices", "driver count device_ids capabilities options"),
            _nested_keys("depends_on", "restart required"),
            _nested_keys("devices", "source target permissions"),
            _nested_keys("healthcheck", "start_period start_interval"),
            _nested_keys("logging", "driver options"),
            _nested_keys("networks", "ipv4_address ipv6_address link_local_ips mac_address interface_name driver_opts"),
            _nested_keys("networks", "priority gw_priority"),
            _nested_keys("post_start pre_stop", "command user working_dir privileged environment"),
            _nested_keys("secrets configs", "uid gid"),
            _nested_keys(
                "volumes", "bind.create_host_path bind.propagation bind.recursive volume.nocopy volume.labels"
            ),
            "volumes.tmpfs.mode",
        ),
        "networks": _join(
            "name external driver driver_opts labels internal attachable enable_ipv4 enable_ipv6",
            _nested_keys("ipam", "driver options config.subnet config.gateway config.ip_range config.aux_addresses"),
        ),
        "volumes": "name external driver driver_opts labels",
        **_FILES,
    },
    no_action={
        "services": _join(
            _COMMON_NO_ACTION,
            "pre_start",  # each hook is checked like a service when it runs
            _nested_keys("ports", "name app_protocol mode=ingress|host"),
            _nested_keys("build", "provenance=false sbom=false privileged=false isolation=default"),
        ),
    },
)
"""The Compose keys supported by ``up``, ``create``, ``run`` and ``build``.

A key that is passed to the Docker API counts as implemented, because the engine reports unsupported fields itself.
"""

CONVERT = Support(
    implemented={
        "services": _join(
            _COMMON,
            "pull_policy=always|never|missing|if_not_present|build network_mode=none",
            "deploy.resources.reservations.cpus ports.app_protocol runtime=nvidia",
            _nested_keys("gpus deploy.resources.reservations.devices", "driver count device_ids capabilities"),
            _nested_keys("pre_start", "image command entrypoint environment user working_dir privileged"),
        ),
        "networks": "internal",
        "volumes": "name external",
        **_FILES,
    },
    no_action={
        "services": _join(
            _COMMON_NO_ACTION,
            "build attach expose restart=always|unless-stopped ports.mode=ingress healthcheck.start_period",
            "depends_on.restart depends_on.required volumes.bind.create_host_path volumes.volume.nocopy",
            _nested_keys("pre_start", "per_replica env_file"),
        ),
        "networks": "name attachable driver=bridge|overlay",
        "volumes": "driver=local",
    },
)


def warn_unsupported_keys(kind: str, name: str, keys: Collection[str]) -> None:
    """Warn once about the unsupported ``keys`` of a service or resource, if there are any."""
    if keys:
        warn(f'{kind} "{name}": ctl compose ignores unsupported keys: {", ".join(keys)}')
