"""Checks of ports, address ranges, packet filters, name servers and proxies. This module is pure (it does no I/O)."""

import shlex
from collections.abc import Collection, Iterable, Iterator
from ipaddress import IPv4Network

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.finding import Finding, as_root, error, note, ok, warning
from knarr.ctl.local.state.settings import Settings
from knarr.linux import resolver
from knarr.network.http_proxy import is_exempt

PROXIES = ("http_proxy", "https_proxy", "all_proxy")


def ports(facts: Facts) -> Iterator[Finding]:
    """Check that no other program uses a port that a component needs."""
    for taken in facts.ports_taken:
        owner = taken.holder or "another program"
        yield error(f"{owner} is using port {taken.port}, which the {taken.component} needs", facts.port_offset_command)
    if facts.http_api_command:
        message = f"kubectl cannot reach the cluster, because port {facts.settings.port('rest')} was taken at the start"
        yield warning(message, facts.http_api_command)
    elif not facts.ports_taken:
        yield ok("the ports of the cluster's components are free or in use by them")


def service_ports(facts: Facts) -> Iterator[Finding]:
    """Check that the proxy was able to open the ports of all Services."""
    if facts.service_conflicts is None:
        yield ok("no service proxy responds, so there are no ports of Services to check")
    elif not facts.service_conflicts:
        yield ok("the service proxy has no port conflicts")
    for conflict in facts.service_conflicts or ():
        yield warning(*conflict)


def redirects(facts: Facts) -> Iterator[Finding]:
    """Check that a crashed cluster has not left a redirect that blocks a port of the host."""
    for conflict in facts.dead_redirects:
        yield warning(*conflict)
    if not facts.dead_redirects:
        yield ok("no port of the host is redirected to a stopped process")


def ranges(facts: Facts) -> Iterator[Finding]:
    """Check that no other network, such as a VPN, overlaps the cluster's address ranges."""
    taken = {network: device for network, device in facts.routes.items() if network.prefixlen}
    if not (overlaps := _overlaps(facts.settings, taken)):
        yield ok("no other network overlaps the cluster's address ranges")
        return
    move = _other_ranges_remedy(facts, taken)
    for other, overlapping in overlaps.items():
        message = f"{other} on {taken[other]} overlaps the cluster's addresses ({', '.join(map(str, overlapping))})"
        renumber = f"change the addresses of the network on {taken[other]}"
        if all(
            network.prefixlen > other.prefixlen for network in overlapping
        ):  # the kernel prefers the more specific route
            yield note(f"{message}: hosts with these addresses on that network are unreachable from here", move)
        else:
            yield warning(f"{message}: pods or services with these addresses are unreachable", move or renumber)


def _other_ranges_remedy(facts: Facts, taken: Collection[IPv4Network]) -> str:
    """Return advice on how to get a cluster that avoids the ``taken`` networks, or an empty string if there is none."""
    settings = facts.settings
    if settings.joined or settings.members:  # all hosts use the same ranges
        return ""
    free = [number for number in facts.unreserved_networks if not _overlaps(Settings("", "", network=number), taken)]
    if settings.pods or settings.services:
        command = f"{facts.ctl} up --pod-network-cidr CIDR --service-cidr CIDR"
    elif free:
        command = f"{facts.ctl} up --network {free[0]}"
    else:
        return ""
    if settings.port_offset:
        command += f" --port-offset {settings.port_offset}"
    if not facts.has_been_up:
        return f"a new cluster can use other ranges: {command}"
    return (
        "only a new cluster can use other ranges. To DELETE this cluster with its objects, images and volumes, "
        f"and start an empty one, run: {facts.ctl} down --purge && {command}"
    )


def _overlaps(settings: Settings, taken: Iterable[IPv4Network]) -> dict[IPv4Network, list[IPv4Network]]:
    """Map each conflicting network in ``taken`` to the cluster's address ranges that it overlaps."""
    overlaps = {other: [own for own in _cluster_ranges(settings) if own.overlaps(other)] for other in taken}
    return {other: own for other, own in overlaps.items() if own}


def _cluster_ranges(settings: Settings) -> list[IPv4Network]:
    return [IPv4Network(cidr) for cidr in settings.ranges]


def docker_networks(facts: Facts) -> Iterator[Finding]:
    """Check that no Docker network overlaps a route of the host, such as one of a VPN that was connected later."""
    yield from list(_docker_overlaps(facts)) or [ok("no Docker network overlaps the host's routes")]


def _docker_overlaps(facts: Facts) -> Iterator[Finding]:
    for network in facts.docker_networks:
        for subnet in network.subnets:
            overlapping = [
                (other, device)
                for other, device in facts.all_routes
                if device != network.bridge and other.version == subnet.version and other.overlaps(subnet)
            ]
            if overlapping:
                widest, device = min(overlapping, key=lambda route: route[0].prefixlen)
                yield warning(
                    f"{widest} on {device} overlaps the Docker network {network.name} ({subnet}): "
                    "hosts or containers with these addresses are unreachable",
                    "stop its containers, remove the network, and create it again with a free or automatic subnet: "
                    f"{facts.ctl} container network rm {shlex.quote(network.name)}",
                )


def firewall(facts: Facts) -> Iterator[Finding]:
    """Check that no firewall on the host drops the cluster's traffic."""
    if facts.user:
        yield ok("the host's packet filter treats the cluster like your other programs")
        return
    for obstacle in facts.obstacles:
        yield warning(obstacle.problem, as_root(obstacle.remedy.removeprefix("Run: ")))
    if not facts.obstacles:
        yield ok("no packet filter blocks the cluster")


def port_forwarding(facts: Facts) -> Iterator[Finding]:
    """Check that the ports of a cluster without root or without namespaces are published on the host."""
    if not facts.user or not facts.has_live_namespaces:
        text = "the cluster's ports are open on this host" if facts.proxied_ports else "no ports need to be forwarded"
        yield from list(_port_problems(facts, facts.proxied_ports)) or [ok(text)]
        return
    if facts.forwarded is None:
        yield error("the port forwarder has exited: the cluster has no network", f"{facts.ctl} up")
        return
    yield from _port_problems(facts, facts.forwarded["ports"])
    if program := facts.forwarded["program"]:
        yield ok(f"{program} carries outgoing traffic")
    elif facts.uplink_programs:
        names = " and ".join(facts.uplink_programs)
        yield note(
            f"knarr itself carries outgoing traffic, TCP and UDP only, although this host has {names}",
            f"for ping, fix the failure that {facts.logs / 'outside.log'} shows, if any, and restart the cluster",
        )
    else:
        remedy = "for ping, ask an administrator to install passt or slirp4netns"
        yield note("knarr itself carries outgoing traffic, TCP and UDP only", remedy)


def _port_problems(facts: Facts, forwarded: Iterable[dict[str, str]]) -> Iterator[Finding]:
    remedy = "for privileged ports, ask an administrator to run: sysctl -w net.ipv4.ip_unprivileged_port_start=80"
    for port in forwarded:
        requested, published = (port[side].partition(":")[2] for side in ("cluster", "machine"))
        if port["problem"]:
            yield warning(*facts.forwarding_conflict(port))
        elif requested != published:
            yield note(f"the cluster's {port['cluster']} is published on {port['machine']}", remedy)


def name_servers(facts: Facts) -> Iterator[Finding]:
    """Check that builds and pods have a DNS server for external names."""
    if missing := facts.resolver.missing:
        message = missing.partition("; ")[0]
        yield warning(
            f"builds and pods: {message}", "add a server of your network to /etc/resolv.conf: nameserver ADDRESS"
        )
    else:
        yield ok(f"builds and pods use {', '.join(resolver.servers(facts.resolver.text))}")


def proxies(facts: Facts) -> Iterator[Finding]:
    """Check that requests to the cluster bypass any HTTP proxy.

    The proxy URL may hold a password, so it is not shown.
    """
    # The lower-case variable takes precedence.
    lower = {name.lower(): value for name, value in sorted(facts.environment.items())}
    named = [name for name in PROXIES if lower.get(name)]
    exempt = lower.get("no_proxy", "")
    networks = [str(network) for network in _cluster_ranges(facts.settings)]
    proxied = [network for network in networks if not _is_covered(IPv4Network(network), exempt)]
    if not named:
        yield ok("no proxy is set")
    elif not proxied:
        yield ok("the cluster's addresses bypass the proxy")
    else:
        message = f"{', '.join(named)} also applies to the cluster's {', '.join(proxied)}, which the proxy cannot reach"
        covering = _join_unique(exempt, "localhost,127.0.0.1,.svc,.cluster.local", *proxied)
        yield warning(message, f"export NO_PROXY='{covering}' no_proxy='{covering}'")


def _join_unique(*parts: str) -> str:
    return ",".join(dict.fromkeys(word for part in parts for word in part.replace(" ", ",").split(",") if word))


def _is_covered(network: IPv4Network, exempt: str) -> bool:
    return all(is_exempt(str(address), 80, exempt) for address in (network[1], network[-2]))
