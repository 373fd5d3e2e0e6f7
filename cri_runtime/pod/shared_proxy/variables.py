"""Chooses the variables with which a container's programs find the proxy and trust its CA.

This module is pure (it does no I/O).
"""

from collections.abc import Collection, Mapping, Sequence

from knarr.processes.proxy_variables import PROXIES

DIRECTORY = ".knarr-proxy"
"""The name of the directory that is mounted in the container, with the files that ``CA_VARIABLES`` lists."""
CA_VARIABLES = {
    "SSL_CERT_FILE": ("bundle.crt",),
    "CURL_CA_BUNDLE": ("bundle.crt", "SSL_CERT_FILE", "SSL_CERT_DIR"),
    "REQUESTS_CA_BUNDLE": ("bundle.crt", "CURL_CA_BUNDLE"),  # also for pip
    "GIT_SSL_CAINFO": ("bundle.crt",),
    "AWS_CA_BUNDLE": ("bundle.crt", "REQUESTS_CA_BUNDLE"),
    "CARGO_HTTP_CAINFO": ("bundle.crt",),
    "NODE_EXTRA_CA_CERTS": ("additional.crt",),
    "APT_CONFIG": ("apt.conf",),
    "SYSTEM_WGETRC": ("wgetrc",),
}
"""The file of each variable, followed by the other variables that it would override if the user had set them."""
LOCAL_DOMAINS = ("localhost", ".svc", ".cluster.local", "host.docker.internal", "host.knarr.internal")
PRIVATE_NETWORKS = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16")


def missing_proxies(host: Mapping[str, str], explicit: Collection[str]) -> list[str]:
    """Return the names of the host's proxy variables that the container sets in neither letter case."""
    return [name for name in PROXIES if host.get(name) and name not in explicit and name.upper() not in explicit]


def for_proxy(names: Sequence[str], url: str, exempt: str, explicit: Collection[str]) -> dict[str, str]:
    """Return the variables that point ``names`` to the relay at ``url``, except for the destinations in ``exempt``."""
    values = dict.fromkeys(names, url)
    if names and "no_proxy" not in explicit and "NO_PROXY" not in explicit:
        values["no_proxy"] = exempt
    return values | {name.upper(): value for name, value in values.items()}


def no_proxy(of_host: str, cluster: Sequence[str]) -> str:
    """Return the host's NO_PROXY, extended by the names and addresses of containers and of the cluster."""
    entries = [*LOCAL_DOMAINS, "127.0.0.1", "::1", *PRIVATE_NETWORKS, *cluster, *of_host.replace(",", " ").split()]
    return "*" if "*" in entries else ",".join(dict.fromkeys(entries))


def for_ca(directory: str, explicit: Collection[str]) -> dict[str, str]:
    """Return the variables that name the files in ``directory``, except those that would override explicit ones."""
    return {
        name: f"{directory}/{file}"
        for name, (file, *overridden) in CA_VARIABLES.items()
        if not any(other in explicit for other in (name, *overridden))
    }
