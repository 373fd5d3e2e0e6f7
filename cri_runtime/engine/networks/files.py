"""A container's network configuration: /etc/hosts, /etc/resolv.conf and the environment variables of ``--link``."""

from collections.abc import Iterable, Sequence
from pathlib import Path

from knarr.cri_runtime.engine.model.docker_types import (
    HostConfig,
)
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.networks.ports import exposed
from knarr.cri_runtime.pod import files
from knarr.linux import resolver
from knarr.protos.cri import runtime_pb2 as cri
from knarr.storage.files import overwrite_file

NAMES = ("hosts", "resolv.conf")
"""The files in a container's /etc that the engine generates."""
DNS_ADDRESS = "127.0.0.11"
DNS_LISTEN_PORT = 61053
"""The port to which queries are redirected. It is above the ephemeral port range."""


def hosts(container: Container, base: str, ips: Iterable[str], extra: Iterable[tuple[str, str]]) -> str:
    """Render /etc/hosts from ``base``, the ``extra`` (name, address) pairs, and the container's own addresses."""
    name = container.config["Hostname"]
    domain = container.config["Domainname"]
    full = f"{name}.{domain}" if domain else name
    own_names = f"{full} {full.partition('.')[0]}" if "." in full else full
    lines = [*base.splitlines(), *(f"{ip}\t{names}" for names, ip in extra), *(f"{ip}\t{own_names}" for ip in ips)]
    return "".join(f"{line}\n" for line in lines)


def resolv_conf(host: HostConfig, node: str, has_names: bool) -> str:
    """Render a container's resolv.conf from the node's resolv.conf and the ``--dns*`` options.

    If ``has_names`` is true, the result points to the engine's embedded DNS server.
    """
    if not (has_names or host["Dns"] or host["DnsSearch"] or host["DnsOptions"]):
        return node
    servers = [DNS_ADDRESS] if has_names else host["Dns"] or resolver.servers(node)
    searches = [domain for domain in host["DnsSearch"] or resolver.searches(node) if domain not in ("", ".")]
    options = [*filter(None, host["DnsOptions"] or ())] or resolver.options(node)
    if has_names and not any(option.startswith("ndots:") for option in host["DnsOptions"] or ()):
        options = [*(option for option in options if not option.startswith("ndots:")), "ndots:0"]
    return files.resolv_conf(cri.DNSConfig(servers=servers, searches=searches, options=options))


def update(path: Path, before: str | None, after: str) -> None:
    """Change a file's content from ``before`` to ``after``, keeping any edits that the container has made.

    The file is written in place because it is bind-mounted. Raises OSError.
    """
    if before == after:
        return
    lines = after.splitlines()
    if before is not None:
        written = before.splitlines()
        current = path.read_text(errors="replace").splitlines()
        lines = [line for line in lines if line in current or line not in written]
        lines += [line for line in current if line not in written and line not in lines]
    overwrite_file(path, "".join(f"{line}\n" for line in lines))


def link_variables(owner: Container, alias: str, target: Container, ip: str) -> Sequence[str]:
    """Return the ``NAME=VALUE`` environment variables that ``--link`` sets for a linked container."""
    prefix = alias.upper().replace("-", "_")
    variables = {"NAME": f"/{owner.name}/{alias}"}
    for port in sorted(exposed(target.config["ExposedPorts"]), key=lambda port: port.protocol != "tcp"):
        name = f"PORT_{port.container_port}_{port.protocol.upper()}"
        url = f"{port.protocol}://{ip}:{port.container_port}"
        variables.setdefault("PORT", url)
        variables |= {
            name: url,
            f"{name}_ADDR": ip,
            f"{name}_PORT": str(port.container_port),
            f"{name}_PROTO": port.protocol,
        }
    pairs = (entry.partition("=") for entry in target.config["Env"] or ())
    variables |= {f"ENV_{name}": value for name, equals, value in pairs if equals and name not in ("HOME", "PATH")}
    return [f"{prefix}_{name}={value}" for name, value in variables.items()]
