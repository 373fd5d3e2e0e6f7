"""A pod's resolver settings and hostname, from its spec and the node's resolver.

This module is pure (it does no I/O).
"""

from dataclasses import dataclass

from knarr.control.kubelet.decisions.env import ConfigError
from knarr.linux import resolver
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

HOSTNAME_MAX = 63
FQDN_MAX = 64
SERVERS_MAX = 3


@dataclass(frozen=True)
class DNS:
    """The node's resolver settings (``servers``, ``searches``, ``options``), and the addresses of the cluster DNS
    (``cluster``). A pod's dnsPolicy decides which of them it gets."""

    servers: tuple[str, ...] = ()
    searches: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    cluster: tuple[str, ...] = ()
    domain: str = "cluster.local"
    missing: str = ""
    """A warning that explains why pods cannot use the node's name servers, or "" if there is no problem."""
    shared: DNS | None = None
    """Separate resolver settings for hostNetwork pods, or None if all pods use the same settings."""


def parse_resolv_conf(text: str) -> DNS:
    """Parse the contents of a resolv.conf file."""
    return DNS(tuple(resolver.servers(text)), tuple(resolver.searches(text)), tuple(resolver.options(text)))


def dns_config(pod: core.Pod, dns: DNS) -> cri.DNSConfig:
    """Return a pod's resolver settings according to its dnsPolicy and dnsConfig."""
    config = _requested_dns(pod, dns)
    del config.servers[SERVERS_MAX:]
    return config


def omitted_servers(pod: core.Pod, dns: DNS) -> str:
    """Return a warning if a pod has more than three name servers, or else an empty string."""
    servers = _requested_dns(pod, dns).servers
    if len(servers) <= SERVERS_MAX:
        return ""
    applied = " ".join(servers[:SERVERS_MAX])
    problem = "Nameserver limits were exceeded, some nameservers have been omitted"
    return f"{problem}, the applied nameserver line is: {applied}"


def _requested_dns(pod: core.Pod, dns: DNS) -> cri.DNSConfig:
    policy = pod.spec.dnsPolicy or "ClusterFirst"
    own = dns.shared if pod.spec.hostNetwork and dns.shared else dns
    config = cri.DNSConfig()
    clustered = policy == "ClusterFirstWithHostNet" or (policy == "ClusterFirst" and not pod.spec.hostNetwork)
    if clustered and dns.cluster:
        config.servers.extend(dns.cluster)
        config.searches.extend(f"{part}{dns.domain}" for part in (f"{pod.metadata.namespace}.svc.", "svc.", ""))
        config.searches.extend(s for s in own.searches if s not in config.searches)
        config.options.append("ndots:5")
    elif policy != "None":
        config.servers.extend(own.servers)
        config.searches.extend(own.searches)
        config.options.extend(own.options)
    extra = pod.spec.dnsConfig
    config.servers.extend(s for s in extra.nameservers if s not in config.servers)
    config.searches.extend(s for s in extra.searches if s not in config.searches)
    named = {option.partition(":")[0]: option for option in config.options}  # dnsConfig wins
    named |= {o.name: f"{o.name}:{o.value}" if o.value else o.name for o in extra.options}
    config.options[:] = named.values()
    return config


def hostname_of(pod: core.Pod) -> str:
    """Return the pod's hostname, truncated to 63 characters. The default is the pod's name."""
    return (pod.spec.hostnameOverride or pod.spec.hostname or pod.metadata.name)[:HOSTNAME_MAX].rstrip("-.")


def fqdn_of(pod: core.Pod, domain: str) -> str:
    """Return the pod's fully qualified domain name, or "" if the pod has no subdomain or sets hostnameOverride."""
    name, namespace = pod.spec.subdomain, pod.metadata.namespace
    return f"{hostname_of(pod)}.{name}.{namespace}.svc.{domain}" if name and not pod.spec.hostnameOverride else ""


def kernel_hostname_of(pod: core.Pod, domain: str) -> str:
    """The hostname that the pod's processes see. Raises ConfigError if it is too long for the kernel."""
    name = (fqdn_of(pod, domain) if pod.spec.setHostnameAsFQDN else "") or hostname_of(pod)
    if len(name) > FQDN_MAX:
        raise ConfigError(f"setHostnameAsFQDN: {name} has {len(name)} characters, but the kernel allows {FQDN_MAX}")
    return name
