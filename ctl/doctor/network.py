"""Checks of ports, address ranges, packet filters, name servers and proxies. Pure."""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network

from ctl.doctor.facts import Facts
from ctl.doctor.finding import Finding, error, note, ok, warning
from ctl.local.state.settings import NETWORKS, Settings
from knarr.linux import resolver
from knarr.proxies import is_exempt

PROXIES = ("http_proxy", "https_proxy", "all_proxy")


def ports(facts: Facts) -> Iterator[Finding]:
    """Whether another program uses the port of a component."""
    for taken in facts.ports_taken:
        who = taken.holder or "another program"
        yield error(f"{who} has port {taken.port}, which the {taken.component} wants", facts.to_shift_ports)
    if not facts.ports_taken:
        yield ok("the cluster's ports are its own, or free")


def ranges(facts: Facts) -> Iterator[Finding]:
    """Whether another network, for example of a company or a VPN, uses addresses of the cluster's ranges."""
    taken = {network: device for network, device in facts.routes.items() if network.prefixlen}
    if not (overlaps := _overlaps(facts.settings, taken)):
        yield ok("nobody else has the cluster's address ranges")
        return
    free = [number for number in range(NETWORKS) if not _overlaps(Settings("", "", network=number), taken)]
    move = f"a new cluster can have other ranges: {facts.ctl} up --network {free[0]}" if free else ""
    if facts.settings.joined or facts.settings.members:  # all machines have the same ranges
        move = ""
    for theirs, ours in overlaps.items():
        what = f"{theirs}, reached by {taken[theirs]}, has addresses of the cluster ({', '.join(map(str, ours))})"
        renumber = f"give the network of {taken[theirs]} other addresses"
        if all(network.prefixlen > theirs.prefixlen for network in ours):  # the kernel prefers the more specific route
            yield note(f"{what}: who has them there is not reached from here", move)
        else:
            yield warning(f"{what}: pods or services that have them are not reached", move or renumber)


def _overlaps(settings: Settings, taken: Iterable[IPv4Network]) -> dict[IPv4Network, list[IPv4Network]]:
    """The networks of ``taken`` that overlap with the cluster's ranges, and these ranges."""
    overlaps = {theirs: [ours for ours in _cluster_ranges(settings) if ours.overlaps(theirs)] for theirs in taken}
    return {theirs: ours for theirs, ours in overlaps.items() if ours}


def _cluster_ranges(settings: Settings) -> list[IPv4Network]:
    return [IPv4Network(cidr) for cidr in settings.ranges]


def firewall(facts: Facts) -> Iterator[Finding]:
    """Packet filters that drop the cluster's packets although it adds rules of its own."""
    if facts.user:
        yield ok("the machine's packet filter treats the cluster as any program of yours")
        return
    for obstacle in facts.obstacles:
        what = f"{obstacle.consequence}: {obstacle.place} drops the packets"
        yield warning(what, obstacle.remedy.removeprefix("Run: "))
    if not facts.obstacles:
        yield ok("no packet filter is in the way")


def outside(facts: Facts) -> Iterator[Finding]:
    """Whether the ports of a cluster without root are open on the machine."""
    if not facts.user or not facts.is_held:
        yield ok("no ports need to be forwarded")
        return
    if facts.forwarded is None:
        yield error("the forwarder has ended: the cluster has no network", f"{facts.ctl} up")
        return
    for port in facts.forwarded["ports"]:
        wanted, number = (port[side].partition(":")[2] for side in ("cluster", "machine"))
        if port["problem"]:
            what = f"the cluster's {port['cluster']} is not open on {port['machine']}: {port['problem']}"
            yield warning(what, "stop the program that has the port, or choose another port")
        elif wanted != number:
            remedy = "for low ports, an administrator runs: sysctl -w net.ipv4.ip_unprivileged_port_start=80"
            yield note(f"the cluster's {port['cluster']} is open on {port['machine']}", remedy)
    if program := facts.forwarded["program"]:
        yield ok(f"{program} carries outgoing traffic")
    else:
        remedy = f"for ping, too, an administrator installs passt or slirp4netns; see {facts.logs / 'outside.log'}"
        yield note("knarr itself carries outgoing traffic, TCP and UDP only", remedy)


def name_servers(facts: Facts) -> Iterator[Finding]:
    """The name servers that builds and pods use for external names."""
    if missing := facts.resolver.missing:
        what = missing.partition("; ")[0]
        yield warning(
            f"builds and pods: {what}", "add a server of your network to /etc/resolv.conf: nameserver ADDRESS"
        )
    else:
        yield ok(f"builds and pods ask {', '.join(resolver.servers(facts.resolver.text))}")


def proxies(facts: Facts) -> Iterator[Finding]:
    """Whether requests to the cluster's addresses would go to a proxy, which cannot reach them. A proxy's URL may
    contain a password, so it is not shown."""
    # The lower-case variable takes precedence.
    lower = {name.lower(): value for name, value in sorted(facts.environment.items())}
    named = [name for name in PROXIES if lower.get(name)]
    exempt = lower.get("no_proxy", "")
    ours = [str(network) for network in _cluster_ranges(facts.settings)]
    through = [network for network in ours if not _is_covered(IPv4Network(network), exempt)]
    if not named:
        yield ok("no proxy is set")
    elif not through:
        yield ok("the proxy is not asked for the cluster's addresses")
    else:
        what = f"{', '.join(named)} also holds for the cluster's {', '.join(through)}, which the proxy does not know"
        covering = _joined(exempt, "localhost,127.0.0.1,.svc,.cluster.local", *through)
        yield warning(what, f"export NO_PROXY='{covering}' no_proxy='{covering}'")


def _joined(*parts: str) -> str:
    return ",".join(dict.fromkeys(word for part in parts for word in part.replace(" ", ",").split(",") if word))


def _is_covered(network: IPv4Network, exempt: str) -> bool:
    return all(is_exempt(str(address), 80, exempt) for address in (network[1], network[-2]))
