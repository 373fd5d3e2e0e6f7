"""Histories of Services, their backends and their address ranges."""

from support.controller_histories.history import History, Move
from support.controller_scenarios.cluster import NODES, Json
from support.controller_scenarios.manifests import LABELS

HTTP = {"name": "a", "port": 80, "appProtocol": "http"}
DNS = {"name": "b", "port": 53, "protocol": "UDP"}


def endpoints(history: History) -> list[Move]:
    def add_pod() -> None:
        protocol = history.one_of("TCP", "TCP", "UDP")
        port = {"name": "http", "containerPort": history.one_of(8080, 9090), "protocol": protocol}
        history.add_pod(
            history.one_of("v1", "v1", "broken"),
            history.some_of(0.8, ports=[port]),
            nodeName=history.one_of(*NODES),
            **history.some_of(0.6, hostname="me", subdomain="web"),
        )

    ports = [[{"port": 80}], [{"port": 80, "targetPort": "http"}], [HTTP | {"targetPort": "http"}, DNS]]
    spec = {"selector": LABELS, "ports": history.choice(ports)}
    history.create("services/web", spec | history.some_of(0.4, clusterIP="None"))
    add_pod()
    add_pod()
    return [
        *[add_pod] * 2,
        *history.pod_moves(),
        *history.edits("services", ports=ports, publishNotReadyAddresses=[True, False]),
        *history.edits("services", selector=[LABELS, LABELS, {"tier": "debug"}, None]),
        *history.edits("services", trafficDistribution=["PreferClose", "PreferSameNode", None]),
        lambda: history.patch("services", metadata={"labels": {"team": history.one_of("a", None)}}),
        lambda: history.delete(history.one_of("endpointslices", "endpoints")),
    ]


def mirroring(history: History) -> list[Move]:
    def subset(http: Json) -> Json:
        ips = history.sample(["192.0.2.1", "192.0.2.2", "192.0.2.3", "2001:db8::1"], 3)
        addresses = [{"ip": ip} | history.some_of(0.2, hostname="db", nodeName="east-1") for ip in ips]
        ready = addresses[: history.randint(1, 2)]
        ports = history.sample([http, DNS], history.randint(1, 2))
        return {"addresses": ready, "ports": ports} | history.some_of(0.4, notReadyAddresses=addresses[2:])

    def write_endpoints() -> None:
        write = history.patch if history.items("endpoints") else history.create
        count = history.randint(0, 3)
        # Kubernetes compares appProtocol by its address in memory, so it fails to merge the subsets that have one.
        http = HTTP if count == 1 else HTTP | {"appProtocol": None}
        write("endpoints/web", subsets=[subset(http) for _ in range(count)])

    def toggle_service() -> None:
        if history.items("services"):
            history.delete("services")
            history.next_moves.append(toggle_service)
        else:
            history.create("services/web", {"ports": [HTTP, DNS]} | history.some_of(0.5, clusterIP="None"))

    def mark(section: str, *keys: str) -> None:
        history.patch("endpoints", metadata={section: {history.choice(keys): history.one_of("true", None)}})

    toggle_service()
    return [
        *[write_endpoints] * 5,
        toggle_service,
        lambda: mark("labels", "team", "endpointslice.kubernetes.io/skip-mirror"),
        lambda: mark("annotations", "note", "control-plane.alpha.kubernetes.io/leader"),
        lambda: history.delete(history.one_of("endpointslices", "endpoints")),
        *history.edits("services", selector=[LABELS, None, None]),
    ]


def service_ranges(history: History) -> list[Move]:
    """The ranges are IPv6, so that the Services of other histories get no addresses from them."""
    prefix = f"fd00:1:{int(history.namespace[1:]) + 1}::"

    def add_range() -> None:
        history.create("servicecidrs", {"cidrs": [prefix + history.one_of("/112", "/120", "100/120")]})

    return [add_range, add_range, lambda: history.delete("servicecidrs")]
