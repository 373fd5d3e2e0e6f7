"""Docker's DNS rules, for containers that read and rewrite them with iptables.

The nodes of kind and k3d make the embedded DNS server reachable for their pods: they pipe ``iptables-save`` through sed
into ``iptables-restore``. That shows neither the table of ``dns.py`` nor native nftables expressions. So a container
that may change its network also gets the rules that Docker would give it::

    -A OUTPUT -d 127.0.0.11/32 -j DOCKER_OUTPUT
    -A POSTROUTING -d 127.0.0.11/32 -j DOCKER_POSTROUTING
    -A DOCKER_OUTPUT -d 127.0.0.11/32 -p tcp -m tcp --dport 53 -j DNAT --to-destination 127.0.0.11:61053
    -A DOCKER_POSTROUTING -s 127.0.0.11/32 -p tcp -m tcp --sport 61053 -j SNAT --to-source :53

The last two are repeated for UDP. DNS does not depend on them, because they need kernel modules that a host may lack.
"""

import errno
import logging
from pathlib import Path

from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.networks.files import DNS_ADDRESS, DNS_LISTEN_PORT
from knarr.dns.upstream import PORT
from knarr.linux import xtables
from knarr.linux.netns import entered
from knarr.linux.xtables import Jump, Nat, Rule

log = logging.getLogger(__name__)

LEGACY_PROGRAMS = ("xtables-legacy-multi", "xtables-multi")
"""The executables that the ``iptables`` symlink points to when it uses the legacy backend instead of nftables."""


def _chains() -> dict[str, list[Rule]]:
    to_server = Nat("DNAT", DNS_ADDRESS, DNS_LISTEN_PORT)
    from_server = Nat("SNAT", "", PORT)
    return {
        "OUTPUT": [Rule("destination", DNS_ADDRESS, Jump("DOCKER_OUTPUT"))],
        "POSTROUTING": [Rule("destination", DNS_ADDRESS, Jump("DOCKER_POSTROUTING"))],
        "DOCKER_OUTPUT": [Rule("destination", DNS_ADDRESS, to_server, name, PORT) for name in ("tcp", "udp")],
        "DOCKER_POSTROUTING": [
            Rule("source", DNS_ADDRESS, from_server, name, DNS_LISTEN_PORT) for name in ("tcp", "udp")
        ],
    }


def can_read_rules(container: Container) -> bool:
    """Return whether the container has NET_ADMIN, which iptables requires."""
    added = {name.upper().removeprefix("CAP_") for name in container.host["CapAdd"] or ()}
    return container.host["Privileged"] or not added.isdisjoint(("NET_ADMIN", "ALL"))


def add_dns_rules(container: Container, netns: Path, program: str) -> None:
    """Add Docker's iptables rules for DNS to a network namespace, if they are missing. Raises OSError.

    ``program`` is the name of the executable that the container's ``iptables`` symlink resolves to.
    """
    writers = [xtables.add_nftables_rules]
    # Add legacy rules only if needed, because programs that support both backends choose legacy if it has a table.
    if program in LEGACY_PROGRAMS:
        writers.append(xtables.add_legacy_rules)
    with netns.open("rb") as namespace, entered(namespace.fileno()):
        for add_rules in writers:
            try:
                add_rules(_chains())
            except OSError as err:
                if err.errno != errno.EEXIST:
                    log.warning("cannot add iptables rules", extra={"container": container.name, "cause": str(err)})
