"""Loads the API client, the only part of the test kit that needs knarr's dependencies in the test's process."""

import sys

from knarr.ctl.lib.errors import CtlError
from knarr.installation import installed
lazy from knarr.control.client import Client


def client_class() -> type[Client]:
    """Import and return the API client class. Raises CtlError if knarr is installed in another Python environment."""
    if installed.python != sys.executable:
        raise CtlError(
            "client() needs knarr's versions of protobuf and grpcio, and knarr is installed in another environment: "
            "use get(), ctl(), or a Kubernetes client with the kubeconfig"
        )
    return Client
