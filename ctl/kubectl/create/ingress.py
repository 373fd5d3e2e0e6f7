"""``ctl create ingress`` and ``ctl create ingressclass``."""

import re
from collections.abc import Sequence

from knarr.control.api.networking.ingress import CONTROLLER
from knarr.ctl.client.objects.generators import parse_pair
from knarr.ctl.kubectl.create.common import generator
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.formats.units import is_number
from knarr.protos.k8s import networking_v1_pb2 as networking

RULE = re.compile(
    r"(?P<host>[^/=,:]*)(?P<path>/[^=,]*)?=(?P<service>[^:,]+):(?P<port>[^,]+)(?P<tls>,tls(=(?P<secret>.*))?)?"
)


@generator("ingress")
def ingress(
    name: str = cli.argument(),
    rules: Sequence[str] = cli.option(
        "--rule",
        multiple=True,
        metavar="HOST/PATH=SERVICE:PORT[,tls[=SECRET]]",
        help="Routing rule; repeatable. A path that ends with * matches as a prefix.",
    ),
    default: str = cli.option(
        "--default-backend", default="", metavar="SERVICE:PORT", help="Service for requests that match no rule."
    ),
    class_name: str = cli.option("--class", default="", metavar="NAME", help="Ingress class."),
    annotations: Sequence[str] = cli.option("--annotation", multiple=True, metavar="KEY=VALUE"),
) -> networking.Ingress:
    """Create an ingress: 'ctl create ingress web --rule="example.com/*=web:80"'."""
    if not rules and not default:
        raise CtlError(
            "not enough information provided: every ingress has to either specify a default-backend or a rule"
        )
    obj = networking.Ingress(metadata={"name": name})
    obj.metadata.annotations.update(dict(parse_pair(text, "--annotation") for text in annotations))
    if class_name:
        obj.spec.ingressClassName = class_name
    if default:
        _backend(obj.spec.defaultBackend, *default.partition(":")[::2])
    for text in rules:
        _add(obj.spec, text)
    return obj


@generator("ingressclass")
def ingress_class(name: str = cli.argument()) -> networking.IngressClass:
    """Create an ingress class that knarr serves, for manifests that name another: 'ctl create ingressclass nginx'."""
    return networking.IngressClass(metadata={"name": name}, spec={"controller": CONTROLLER})


def _add(spec: networking.IngressSpec, text: str) -> None:
    match = RULE.fullmatch(text)
    if match is None:
        raise CtlError(f'rule "{text}" is not of the form HOST/PATH=SERVICE:PORT[,tls[=SECRET]]')
    host = match["host"]
    path = match["path"] or ""
    rule = next((existing for existing in spec.rules if existing.host == host), None) or spec.rules.add(host=host)
    kind = "Prefix" if path.endswith("*") else "Exact"
    entry = rule.ingressRuleValue.http.paths.add(path=path.removesuffix("*"), pathType=kind)
    _backend(entry.backend, match["service"], match["port"])
    if match["tls"]:
        secret = match["secret"] or ""
        tls = next((existing for existing in spec.tls if existing.secretName == secret), None) or spec.tls.add(
            secretName=secret
        )
        if host and host not in tls.hosts:
            tls.hosts.append(host)


def _backend(backend: networking.IngressBackend, service: str, port: str) -> None:
    if not port:
        raise CtlError(f'"{service}" is not of the form SERVICE:PORT')
    backend.service.name = service
    if is_number(port, 65535):
        backend.service.port.number = int(port)
    else:
        backend.service.port.name = port
