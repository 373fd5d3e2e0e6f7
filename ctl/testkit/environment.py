"""Points the client libraries in this process to a test cluster."""

import os
import sys
from collections.abc import Iterator, Mapping, MutableMapping
from contextlib import ExitStack, contextmanager

KUBERNETES_MODULES = tuple(
    f"{package}.config{module}" for package in ("kubernetes", "kubernetes_asyncio") for module in ("", ".kube_config")
)
"""The Kubernetes client modules that read $KUBECONFIG at import time, and so must be patched for tests."""
DEFAULT_LOCATION = "KUBE_CONFIG_DEFAULT_LOCATION"


def apply_variables(environment: MutableMapping[str, str], variables: Mapping[str, str | None]) -> None:
    """Copy ``variables`` into ``environment``. A value of None removes the variable."""
    for name, value in variables.items():
        if value is None:
            environment.pop(name, None)
        else:
            environment[name] = value


@contextmanager
def client_environment(variables: Mapping[str, str | None]) -> Iterator[None]:
    """Set environment variables during the block, and patch the libraries that have already read the old values."""
    with ExitStack() as stack:
        stack.callback(_reload_libraries)
        stack.callback(apply_variables, os.environ, {name: os.environ.get(name) for name in variables})
        apply_variables(os.environ, variables)
        _reload_libraries()
        if variables.get("DOCKER_HOST"):
            _configure_testcontainers(stack)
        yield


def _configure_testcontainers(stack: ExitStack) -> None:
    """Patch Testcontainers' configuration if it is already imported, because it reads its settings only once."""
    if (module := sys.modules.get("testcontainers.core.config")) is None:
        return
    config = module.testcontainers_config
    settings = {
        "ryuk_disabled": True,
        "tc_host_override": os.environ["TESTCONTAINERS_HOST_OVERRIDE"],
        "connection_mode_override": getattr(getattr(module, "ConnectionMode", None), "docker_host", None),
        "tc_properties": {key: value for key, value in config.tc_properties.items() if key != "tc.host"},
    }
    for name, value in settings.items():
        if hasattr(config, name):
            stack.callback(setattr, config, name, getattr(config, name))
            setattr(config, name, value)


def _reload_libraries() -> None:
    for name in KUBERNETES_MODULES:
        if hasattr(module := sys.modules.get(name), DEFAULT_LOCATION):
            setattr(module, DEFAULT_LOCATION, os.environ.get("KUBECONFIG", "~/.kube/config"))
    if hasattr(kr8s := sys.modules.get("kr8s._api"), "Api"):  # it reuses clients
        getattr(kr8s.Api, "_instances", {}).clear()  # type: ignore[union-attr]
