"""Finds the local port that serves the HTTPS host names of ``ctl dev``, by attempting a TLS handshake."""

import socket
import ssl
import time
from collections.abc import Sequence

from knarr.ctl.client.urls.lookup import forwarder_report_dir
from knarr.ctl.client.urls.model import Socket, Target, Url
from knarr.ctl.client.urls.reach import CONNECT_S, Unreachable
from knarr.ctl.local.host.port_forwarder.start import forwarded_ports
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.local_https import ca_directory, dev_ports
from knarr.ctl.local.state.settings_file import read_settings
from knarr.network.forwarded_ports import LOCALHOST
lazy from knarr.network.local_ca import ensure_ca

SETTLE_S = 1.0
"""How long to keep waiting for the preferred HTTPS port once the fallback port is open."""


def https_url(host: str, port: int) -> str:
    """Return the HTTPS URL for a host name and port."""
    return str(Url(Target("https", (), hostname=host), Socket(LOCALHOST, port), is_named=True))


class HttpsPorts:
    """Probes a cluster's local HTTPS ports, verifying their certificates against its local CA."""

    def __init__(self, layout: Layout) -> None:
        """Create the CA if it is missing. Raises OSError."""
        self._layout = layout
        self._ports = dev_ports(read_settings(layout))
        self._load_ca()
        self._spare_since: float | None = None

    def find(self, host: str) -> int:
        """Return the localhost port that serves HTTPS for ``host``. If this raises Unreachable, retry later.

        Once the fallback port has been chosen, the preferred port is no longer probed.
        """
        self._load_ca()  # 'ctl trust' may have replaced it
        failures = []
        for port in self._ports:
            try:
                number = self._on_host(port)
                self._shake_hands(host, number)
            except Unreachable as err:
                failures.append(str(err))
                continue
            self._wait_for_preferred(failures)
            self._ports = self._ports[len(failures) :]
            return number
        raise Unreachable(", and ".join(failures))

    def _load_ca(self) -> None:
        self.ca = ensure_ca(ca_directory(self._layout))
        self._tls = ssl.create_default_context(cadata=self.ca.pem)

    def _wait_for_preferred(self, failures: Sequence[str]) -> None:
        if not failures:
            self._spare_since = None
            return
        self._spare_since = self._spare_since or time.monotonic()
        if time.monotonic() < self._spare_since + SETTLE_S:
            raise Unreachable(failures[0])

    def _on_host(self, port: int) -> int:
        """Translate a cluster port to its port on the host, which may differ in rootless mode. Raises Unreachable."""
        report_dir = forwarder_report_dir(self._layout.state_dir)
        if report_dir is None:
            return port
        for entry in forwarded_ports(report_dir):
            if entry["cluster"] == f"{LOCALHOST}:{port}" and not entry["problem"]:
                return int(entry["machine"].rpartition(":")[2])
        raise Unreachable(f"port {port} is not forwarded to this host")

    def _shake_hands(self, host: str, port: int) -> None:
        try:
            with socket.create_connection((LOCALHOST, port), CONNECT_S) as plain:
                self._tls.wrap_socket(plain, server_hostname=host).close()
        except ssl.SSLError as err:
            raise Unreachable(f"port {port} has no certificate of the local CA for it") from err
        except OSError as err:
            raise Unreachable(f"port {port} does not respond ({err.strerror or err})") from err
