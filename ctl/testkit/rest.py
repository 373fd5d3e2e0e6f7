"""A minimal client for a temporary cluster's HTTP API, for requests that are too small to justify running ``ctl``."""

import json
import ssl
from contextlib import closing
from http.client import HTTPSConnection
from typing import Any

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.layout import Layout

TIMEOUT_S = 60.0


class RestClient:
    """Sends HTTP requests to a local cluster with the administrator's credentials."""

    def __init__(self, layout: Layout) -> None:
        server = json.loads(layout.kubeconfig.read_text())["clusters"][0]["cluster"]["server"]
        self._address = server.removeprefix("https://")
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(layout.pki / "ca.crt")
        self._tls.load_cert_chain(layout.pki / "admin.crt", layout.pki / "admin.key")

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Return the decoded response, or None for 404. Raises CtlError."""
        try:
            with closing(HTTPSConnection(self._address, timeout=TIMEOUT_S, context=self._tls)) as connection:
                data = None if body is None else json.dumps(body)
                content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
                connection.request(method, path, data, {"Content-Type": content_type})
                response = connection.getresponse()
                content = response.read()
        except OSError as err:
            raise CtlError(f"cannot reach the test cluster at {self._address}: {err}") from err
        if response.status == 404:
            return None
        if response.status >= 300:
            raise CtlError(f"{method} {path}: {response.status} {content.decode(errors='replace')}")
        return json.loads(content)
