"""``ctl create service``: clusterip, nodeport, loadbalancer and externalname, for pods labeled ``app=NAME``."""

from collections.abc import Sequence

from knarr.ctl.client.objects.generators import RFC1035_LABEL, check_name, check_port, target_port
from knarr.ctl.kubectl.create.common import generator
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.formats.units import is_number
from knarr.protos.k8s import core_v1_pb2 as core

PORTS = cli.option(
    "--tcp", "ports", multiple=True, commas=True, metavar="PORT[:TARGET]", help="Port, and target port of the pods."
)


def _service(name: str, type_: str, ports: Sequence[str]) -> core.Service:
    obj = core.Service(metadata={"name": check_name(name, "service", RFC1035_LABEL), "labels": {"app": name}})
    obj.spec.type = type_
    obj.spec.selector["app"] = name
    for text in ports:
        port, _, target = text.partition(":")
        if not is_number(port):
            raise CtlError(f'--tcp "{text}" is not of the form PORT[:TARGET]')
        number = check_port(int(port), "--tcp")
        obj.spec.ports.add(
            name=text.replace(":", "-"), protocol="TCP", port=number, targetPort=target_port(target or port, "--tcp")
        )
    return obj


@generator("clusterip")
@PORTS
def clusterip(
    ports: Sequence[str],
    name: str = cli.argument(),
    cluster_ip: str = cli.option(
        "--clusterip", default="", metavar="IP", help="Cluster IP, or None for a headless service."
    ),
) -> core.Service:
    """Create a ClusterIP service, which is reachable inside the cluster."""
    obj = _service(name, "ClusterIP", ports)
    if not ports and cluster_ip != "None":
        raise CtlError("at least one --tcp port must be specified")
    if cluster_ip:
        obj.spec.clusterIP = cluster_ip
    return obj


@generator("nodeport")
@PORTS
def nodeport(
    ports: Sequence[str],
    name: str = cli.argument(),
    node_port: int | None = cli.option(
        "--node-port", metavar="N", help="Port to open on every node. Defaults to a free port."
    ),
) -> core.Service:
    """Create a NodePort service, which is reachable on a port of every node."""
    obj = _service(name, "NodePort", ports)
    if not ports:
        raise CtlError("at least one --tcp port must be specified")
    if node_port is not None:
        for port in obj.spec.ports:
            port.nodePort = check_port(node_port, "--node-port")
    return obj


@generator("loadbalancer")
@PORTS
def loadbalancer(ports: Sequence[str], name: str = cli.argument()) -> core.Service:
    """Create a LoadBalancer service, which has an external address."""
    if not ports:
        raise CtlError("at least one --tcp port must be specified")
    return _service(name, "LoadBalancer", ports)


@generator("externalname")
@PORTS
def externalname(
    ports: Sequence[str],
    name: str = cli.argument(),
    external_name: str = cli.option(
        "--external-name", required=True, metavar="HOST", help="DNS name that the service refers to."
    ),
) -> core.Service:
    """Create an ExternalName service, which is a DNS alias for a host."""
    obj = _service(name, "ExternalName", ports)
    obj.spec.externalName = external_name
    return obj


service = cli.Group(
    "Create a service: clusterip, nodeport, loadbalancer or externalname.",
    {"clusterip": clusterip, "nodeport": nodeport, "loadbalancer": loadbalancer, "externalname": externalname},
)
