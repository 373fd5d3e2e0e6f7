"""A pull-through cache: the local registry fetches what it lacks from another registry and keeps it for offline use.

With ``ctl up --mirror docker.io``, the local registry fetches missing images from docker.io, and the node runtime asks
the local registry first for images of that name.
"""

from functools import reduce
from urllib.parse import urlsplit

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import PORTS
from knarr.storage.files import replace_file
from knarr.storage.user_files import read_file
lazy from knarr.formats.toml import load_toml  # a program that starts clusters may have another package knarr

TEMPLATE = """# How the node runtime reaches registries: one table per registry. Loopback ones need none.
#
# ["registry.k8s.io"]
# mirrors = ["http://127.0.0.1:5000"]
"""
_HUB = "docker.io"
_HUB_URL = "https://registry-1.docker.io"


def name_of(mirror: str) -> str:
    """Return the host part of a registry URL. A plain registry name is returned unchanged."""
    return urlsplit(mirror).netloc if "://" in mirror else mirror


def url_of(mirror: str) -> str:
    """Convert a registry name to an HTTPS URL. A URL is returned unchanged."""
    if "://" in mirror:
        return mirror
    return _HUB_URL if mirror == _HUB else f"https://{mirror}"


def flags(cluster: LocalCluster) -> list[str]:
    """The local registry's flags for mirroring."""
    if not cluster.settings.mirror:
        return []
    return [f"--mirror={url_of(cluster.settings.mirror)}", f"--registries={cluster.layout.registries}"]


def write_registries(cluster: LocalCluster) -> None:
    """Write the runtime's registries.toml. If the user has edited it, check that the mirror is configured there.

    Raises OSError, or a LocalClusterError that shows what to add to the file.
    """
    layout = cluster.layout
    settings = cluster.settings
    name = name_of(settings.mirror)
    local = f"http://{settings.address('registry')}"
    table = _table(name, local)
    if not layout.registries.exists() or read_file(layout.registries) == TEMPLATE.encode():
        if settings.mirror or not layout.registries.exists():
            text = f"{TEMPLATE}\n{table}" if settings.mirror else TEMPLATE
            replace_file(layout.registries, text, 0o600)  # users may add passwords to it
    elif settings.mirror and local not in (mirrors := _mirrors(layout, name)):
        # Earlier releases wrote port 5000 here, but another registry may now use that port.
        former = f"http://127.0.0.1:{PORTS['registry-borrowed'] + settings.port_offset}"
        content = read_file(layout.registries)
        generated = _table(name, former).encode()
        if generated in content:
            replace_file(layout.registries, content.replace(generated, table.encode()), 0o600)
        elif former not in mirrors:
            raise LocalClusterError(
                f"{layout.registries} does not configure the mirror of {name}: add this to it\n{table}"
            )


def is_generated(cluster: LocalCluster) -> bool:
    """Return whether registries.toml is unchanged since :func:`write_registries` generated it. Raises OSError."""
    table = _table(name_of(cluster.settings.mirror), f"http://{cluster.settings.address('registry')}")
    return read_file(cluster.layout.registries) in (TEMPLATE.encode(), f"{TEMPLATE}\n{table}".encode())


def _table(name: str, url: str) -> str:
    return f'["{name}"]\nmirrors = ["{url}"]\n'


def _mirrors(layout: Layout, name: str) -> list[str]:
    try:
        body = load_toml(read_file(layout.registries))
        # TOML reads a host name without quotes as nested tables.
        table = body.get(name) or reduce(lambda inner, part: inner.get(part, {}), name.split("."), body)
        mirrors = table.get("mirrors", [])
    except (ValueError, AttributeError) as err:
        raise LocalClusterError(f"{layout.registries} is not a valid registries file: {err}") from err
    return [str(url).rstrip("/") for url in mirrors] if isinstance(mirrors, list) else []
