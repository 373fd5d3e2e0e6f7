"""The security rules of ``ctl intercept``: who may use it, and what the local program inherits from the workload.

The program can access the user's files, whereas the workload's spec comes from the API. So the spec must not be able to
inject code through a variable or a mount, or to send traffic to a debugger. This module is pure (it does no I/O).
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import PurePosixPath
from socket import IPPROTO_TCP
from typing import NamedTuple
from urllib.parse import urlsplit

from knarr.containers.interception import DEBUGGER_PORTS
from knarr.ctl.local.host.port_forwarder.sockets import FIRST_EPHEMERAL
from knarr.network.forwarded_ports import Port
from knarr.network.http_proxy import is_loopback, normalize_proxy

SESSION_VARIABLES = ("PATH", "HOME", "USER", "LOGNAME", "SHELL", "PWD", "TERM", "TMPDIR", "DISPLAY", "XDG_*")
"""Environment variables that describe the user's session. The container's values never override them."""
TOOLCHAIN_VARIABLES = (
    *("LD_PRELOAD", "LD_LIBRARY_PATH", "LD_AUDIT", "GCONV_PATH", "OPENSSL_CONF", "OPENSSL_MODULES", "KUBECONFIG"),
    *("BASH_*", "SHELLOPTS", "PS4", "ZDOTDIR", "EDITOR", "PAGER", "BROWSER", "MAKEFLAGS", "MAKEFILES"),
    *("GIT_CONFIG*", "GIT_SSH*", "GIT_EXEC_PATH", "GIT_ASKPASS", "SSH_ASKPASS", "SSH_AUTH_SOCK"),
    *("VIRTUAL_ENV", "CONDA_*", "PIP_*", "UV_*", "POETRY_*", "DEBUGPY_*", "PYDEVD_*"),
    *("PYTHONPATH", "PYTHONHOME", "PYTHONSTARTUP", "PYTHONUSERBASE", "PYTHONWARNINGS", "PYTHONBREAKPOINT"),
    *("PYTHONPYCACHEPREFIX", "PYTHONPLATLIBDIR", "NODE_OPTIONS", "NODE_PATH", "NPM_CONFIG_*", "npm_config_*"),
    *("GOROOT", "GOPATH", "GOBIN", "GOFLAGS", "GOENV", "GOPROXY", "GOTOOLCHAIN", "GOCACHE*", "GOMODCACHE", "GOWORK"),
    *("CC", "CXX", "CGO_*", "CARGO_*", "RUSTUP_*", "RUSTC*", "RUSTFLAGS", "DOTNET_ROOT", "DOTNET_STARTUP_HOOKS"),
    *("JAVA_HOME", "JAVA_OPTS", "*JAVA_OPTIONS", "JAVA_TOOL_OPTIONS", "CLASSPATH", "MAVEN_*", "GRADLE_*"),
    *("RUBYOPT", "RUBYLIB", "GEM_*", "BUNDLE_*", "PERL5*", "PERLLIB", "PHPRC", "PHP_INI_*"),
)
"""Environment variables that control which code a program loads. They are never copied from the container."""
CLUSTER_VARIABLES = (
    *("KUBECONFIG", "KUBERC", "KUBERNETES_*", "HELM_KUBE*", "HELM_NAMESPACE", "K8S_AUTH_*"),
    *("KUBE_CONFIG*", "KUBE_CTX*", "KUBE_CONTEXT", "KUBE_HOST", "KUBE_TOKEN", "KUBE_CLIENT_*", "KUBE_CLUSTER_*"),
    *("KNARR_SERVER", "KNARR_CA", "KNARR_CERT", "KNARR_KEY"),
)
"""Environment variables that select a Kubernetes cluster or user. They are never inherited from the host."""
SYSTEM_PATHS = (
    *("/bin", "/sbin", "/lib*", "/nix", "/proc", "/sys", "/dev", "/run/user"),
    *(f"{prefix}/{name}" for prefix in ("/usr", "/usr/local") for name in ("bin", "sbin", "lib*", "include")),
    *(f"/etc/{name}" for name in ("ld.so.*", "profile*", "bash*", "zsh*", "python*", "alternatives", "ssh")),
    *(f"/etc/{name}" for name in ("passwd", "group", "nsswitch.conf", "gitconfig", "pip.conf", "ssl/openssl.cnf")),
)
"""The host's system directories and configuration files, which a container's volumes must not cover."""
PATH_VARIABLES = ("*_FILE", "*_DIR", "*_HOME", "*_BUNDLE", "*_CERTS")
"""Name patterns of environment variables that hold file paths."""
TRUST_VARIABLES = ("SSL_CERT_*", "*_CA_BUNDLE", "NODE_EXTRA_CA_CERTS")
"""Environment variables that point to CA certificates. If the file is missing, the program trusts no server."""
PROXY_VARIABLES = ("http_proxy", "https_proxy", "all_proxy")
"""The environment variables that configure an HTTP proxy. They may also be written in upper case."""
X11_SOCKETS = "/tmp/.X11-unix"

ServicePort = tuple[int, int]
"""A protocol, such as ``socket.IPPROTO_TCP``, and a port number."""


class Owner(NamedTuple):
    """The user and the group of a file or a process."""

    uid: int
    gid: int


def owner_in_volume(user: Owner, volume: Owner, container: Owner, groups: Collection[int]) -> Owner:
    """Choose the UID and GID with which a sudo user accesses a volume. ``groups`` are the container's extra groups."""
    if volume.uid == user.uid:
        return user
    if container.uid == 0:  # it may use anyone's files, but a mount can give the user those of only one owner
        return volume
    return Owner(container.uid, volume.gid if volume.gid in groups else container.gid)


def why_not_owner(user: int, runtime_user: int | None) -> str:
    """Return the reason why ``user`` may not intercept workloads, or an empty string if that is allowed.

    ``runtime_user`` is the UID of the runtime, or None if access to its socket was denied.
    """
    if user == runtime_user:
        return ""
    if user == 0:
        return "this cluster runs without root: use it as its user, without sudo"
    return "only the user who runs this cluster may intercept its workloads: if that is root, use sudo"


def merge_environment(host: Mapping[str, str], container: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Merge the host's and the container's environments. Also return the names of the withheld toolchain variables."""
    withheld = sorted(name for name in container if _matches(name, TOOLCHAIN_VARIABLES))
    merged = {name: value for name, value in host.items() if not _matches(name, CLUSTER_VARIABLES)}
    for name, value in container.items():
        if name not in withheld and not _matches(name, SESSION_VARIABLES):
            merged[name] = value
    return merged, withheld


def drop_image_paths(
    host: Mapping[str, str], container: Mapping[str, str], exists: Callable[[str], bool]
) -> tuple[dict[str, str], list[str]]:
    """Filter out container variables that point to paths missing on the host. Also return notes for the user.

    A variable is dropped only if the host has its own value, or if the variable selects CA certificates.
    """
    missing = [
        name
        for name, value in sorted(container.items())
        if _matches(name, PATH_VARIABLES)
        and not _matches(name, (*TOOLCHAIN_VARIABLES, *SESSION_VARIABLES))
        and value.startswith("/")
        and not exists(value)
    ]
    dropped = [name for name in missing if name in host or _matches(name, TRUST_VARIABLES)]
    passed = [name for name in missing if name not in dropped]
    notes = []
    if dropped:
        notes.append(f"the program does not get the container's {', '.join(dropped)}: this host lacks that path")
    if passed:
        notes.append(
            f"this host lacks the path in {', '.join(passed)}. To set another, use: env {passed[0]}=PATH COMMAND"
        )
    return {name: value for name, value in container.items() if name not in dropped}, notes


def drop_local_proxies(
    host: Mapping[str, str], container: Mapping[str, str], host_ports: Collection[int]
) -> tuple[dict[str, str], list[str]]:
    """Filter out the host's proxy variables that are unreachable from the pod. Also return notes for the user."""
    names = sorted(name for name in host if name.lower() in PROXY_VARIABLES and host[name] and name not in container)
    ports = {name: _local_port(host[name]) for name in names}
    dropped = [name for name in names if ports[name] and ports[name] not in host_ports]
    kept = [name for name in names if name not in dropped]
    notes = []
    if dropped:
        notes.append(
            f"the program does not get {', '.join(dropped)}, because its localhost is the container's. "
            f"To use that proxy, add --host-port {ports[dropped[0]]}"
        )
    if kept:
        notes.append(
            f"the proxy in {', '.join(kept)} cannot reach Services: add those that the program uses to no_proxy"
        )
    return {name: value for name, value in host.items() if name not in dropped}, notes


def _local_port(proxy: str) -> int:
    """Return the port of a proxy URL if it points to localhost, and 0 otherwise."""
    with suppress(ValueError):
        url = urlsplit(normalize_proxy(proxy))
        if is_loopback(url.netloc.rpartition("@")[2]):
            return url.port or 80
    return 0


def user_paths(directory: str, variables: Mapping[str, str]) -> list[str]:
    """Return the user's paths that volumes must not cover, such as the home, the working directory and PATH entries."""
    paths = [directory, *(variables.get(name, "") for name in ("HOME", "VIRTUAL_ENV", "SSH_AUTH_SOCK"))]
    if variables.get("DISPLAY", "").startswith(":"):
        paths.append(X11_SOCKETS)
    for entry in map(PurePosixPath, variables.get("PATH", "").split(":")):
        is_toolchain = entry.name == "bin" and str(entry.parent) not in ("/", "/usr", "/usr/local")
        paths.append(str(entry.parent if is_toolchain else entry))
    return [path for path in paths if path.startswith("/") and path != "/"]


def protected_by(target: str, own_paths: Iterable[str]) -> str:
    """Return the protected host path that a mount at ``target`` would overlap, or an empty string if there is none."""
    parts = PurePosixPath(target).parts
    for path in own_paths:
        if all(mine == theirs for mine, theirs in zip(parts, PurePosixPath(path).parts, strict=False)):
            return path
    for pattern in SYSTEM_PATHS:
        if all(map(fnmatchcase, parts, PurePosixPath(pattern).parts, strict=False)):
            return pattern
    return ""


def gets_traffic(
    port: Port, declared: Collection[ServicePort], requested: Collection[ServicePort], is_host_network: bool = False
) -> bool:
    """Return whether to redirect the workload's traffic to a port on which the program listens only on localhost.

    ``declared`` lists the workload's own ports, and ``requested`` lists the ports that the user has added.
    """
    if (port.protocol, port.number) in requested:
        return True
    if port.protocol == IPPROTO_TCP and port.number in DEBUGGER_PORTS:
        return False
    if declared or requested or is_host_network:  # in the host's network, other hosts would reach the port
        return (port.protocol, port.number) in declared
    return port.number < FIRST_EPHEMERAL  # the workload declares no ports, as is common with Compose


def forwardable_ports(declared: Collection[ServicePort], requested: Collection[ServicePort]) -> set[int]:
    """Return the local program's ports that API clients may reach with ``port-forward``, which uses localhost."""
    allowed = [*requested, *((protocol, number) for protocol, number in declared if number not in DEBUGGER_PORTS)]
    return {number for protocol, number in allowed if protocol == IPPROTO_TCP}


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)
