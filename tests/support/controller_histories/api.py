"""A connection to an API server, for one thread."""

import json
from http.client import HTTPException

from knarr.control.api.kinds import by_name
from support.controller_scenarios.cluster import Json
from support.envtest import ControlPlane

HERD = {"apiVersion": "example.com/v1", "kind": "Herd"}
"""A custom kind that has a scale subresource, and no controller."""


def type_of(plural: str) -> Json:
    return HERD if plural == "herds" else {"apiVersion": by_name(plural).api_version, "kind": by_name(plural).kind}


def path_of(target: str, namespace: str = "") -> str:
    """Return the URL path of a target, which has the form ``plural[/name[/subresource]]``."""
    plural = target.partition("/")[0]
    version = type_of(plural)["apiVersion"]
    is_scoped = namespace and (plural == "herds" or by_name(plural).namespaced)
    scope = f"namespaces/{namespace}/" if is_scoped else ""
    return f"/{'api' if version == 'v1' else 'apis'}/{version}/{scope}{target}"


class Api:
    def __init__(self, plane: ControlPlane) -> None:
        self._connection = plane.connect()

    def close(self) -> None:
        self._connection.close()

    def send(self, method: str, target: str, body: Json, namespace: str = "", user: str = "") -> tuple[int, Json]:
        """Return the code and body of the response. To impersonate someone, set ``user`` to a name and a group."""
        headers = {"Content-Type": "application/json"}
        if method == "PATCH":
            keeps_conditions = target.startswith(("pods/", "nodes/")) and target.endswith("/status")
            headers["Content-Type"] = f"application/{'strategic-' * keeps_conditions}merge-patch+json"
        if user:
            headers["Impersonate-User"], headers["Impersonate-Group"] = user.split()
        request = method, path_of(target, namespace), json.dumps(body).encode(), headers
        try:
            return self._exchange(*request)
        except OSError, HTTPException:  # the server has closed an idle connection
            self.close()
            return self._exchange(*request)

    def _exchange(self, method: str, path: str, body: bytes, headers: dict[str, str]) -> tuple[int, Json]:
        self._connection.request(method, path, body, headers)
        response = self._connection.getresponse()
        return response.status, json.load(response)
