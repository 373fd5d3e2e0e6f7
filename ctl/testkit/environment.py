"""The environment of a test run: what it reads from the user, and how it points clients to a test cluster."""

import os
import re
import shutil
import sys
from collections.abc import Iterator, Mapping, MutableMapping
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from pathlib import Path

from knarr.ctl.client.context import RUNTIME_CHOICES
from knarr.ctl.lib import defaults
from knarr.ctl.lib.errors import CtlError
lazy from knarr.formats.units import parse_size

KUBERNETES_MODULES = tuple(
    f"{package}.config{module}" for package in ("kubernetes", "kubernetes_asyncio") for module in ("", ".kube_config")
)
"""The Kubernetes client modules that read $KUBECONFIG at import time, and so must be patched for tests."""
DEFAULT_LOCATION = "KUBE_CONFIG_DEFAULT_LOCATION"
DOCKER_VARIABLES = ("DOCKER_HOST", "DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH")
DOCKER_OVERRIDES = ("BUILDX_BUILDER", "TC_HOST", "TESTCONTAINERS_DOCKER_SOCKET_OVERRIDE")
"""Other variables that would lead a part of a test run to another daemon."""
USER_STATE_VARIABLE = "_KNARR_USER_STATE_DIR"
"""The variable with the user's state directory, while KNARR_STATE_DIR selects a run's Docker engine."""
CACHE_SIZE_VARIABLE = "KNARR_TEST_IMAGES_MAX_SIZE"
CACHE_BYTES_DEFAULT = 10 << 30
PROPERTIES = ".testcontainers.properties"
_DAEMON_PROPERTY = re.compile(rb"\s*(tc\.host|docker\.tls\.verify|docker\.cert\.path)\s*[=:\s]")
"""Matches the settings of Testcontainers that no environment variable can undo."""


def user_state_dir() -> Path:
    """Return the state directory whose images a test run starts with."""
    current = os.environ.get("KNARR_STATE_DIR")
    if current == os.environ.get(defaults.TEST_ENGINE_VARIABLE):
        current = os.environ.get(USER_STATE_VARIABLE)
    return Path(current or defaults.STATE_DIR).absolute()


def cache_bytes_max() -> int:
    """Return the limit of the cache for pulled images. 0 means that the cache is off. Raises CtlError."""
    if not (text := os.environ.get(CACHE_SIZE_VARIABLE)):
        return CACHE_BYTES_DEFAULT
    try:
        return parse_size(text)
    except ValueError as err:
        raise CtlError(f"{CACHE_SIZE_VARIABLE}={text} is invalid: {err}, or 0 for no cache") from err


def docker_variables(socket: Path, directory: Path) -> dict[str, str | None]:
    """Return the variables that point Docker's clients to ``socket``. ``directory`` is the run's temporary one."""
    return {
        **dict.fromkeys((*DOCKER_VARIABLES, *DOCKER_OVERRIDES, *RUNTIME_CHOICES)),
        "DOCKER_HOST": f"unix://{socket}",
        "BUILDX_CONFIG": str(directory / "buildx"),  # the user's default builder may be on another daemon
        "TESTCONTAINERS_RYUK_DISABLED": "true",  # the containers are removed with the run
        **defaults.LOOPBACK_VARIABLES,
    }


def path_variable(directory: Path) -> dict[str, str | None]:
    """Return a PATH with the commands that a run supplies, if there are any. ``directory`` is its temporary one."""
    programs = str(directory / "bin")
    others = [entry for entry in os.get_exec_path() if entry != programs]
    return {"PATH": os.pathsep.join([programs, *others])} if Path(programs).exists() else {}


def selects_other_daemon() -> bool:
    """Return whether the user's ~/.testcontainers.properties has settings that take precedence over DOCKER_HOST."""
    with suppress(OSError, RuntimeError):  # there is no such file, or no home directory
        return any(map(_DAEMON_PROPERTY.match, (Path.home() / PROPERTIES).read_bytes().splitlines()))
    return False


def hide_other_daemon(directory: Path, cleanup: ExitStack) -> dict[str, str | None]:
    """Return environment variables that make Testcontainers ignore a Docker daemon configured in its properties file.

    Testcontainers looks for that file only in the home directory. This function therefore creates a temporary home in
    ``directory``, with an edited copy of the file and symlinks to everything else in the real home. When ``cleanup`` is
    closed, any new files are moved to the real home. Raises CtlError.
    """
    if not selects_other_daemon():
        return {}
    original = Path.home().absolute()
    home = directory / "home"
    try:
        home.mkdir(mode=0o700)
        for entry in original.iterdir():
            if entry.name != PROPERTIES:
                (home / entry.name).symlink_to(entry)
        lines = (original / PROPERTIES).read_bytes().splitlines(keepends=True)
        (home / PROPERTIES).write_bytes(b"".join(line for line in lines if not _DAEMON_PROPERTY.match(line)))
    except OSError as err:
        raise CtlError(f"{original / PROPERTIES} selects another Docker daemon: remove tc.host there ({err})") from err
    cleanup.callback(_keep_new_files, home, original)
    java_options = f'{os.environ.get("JAVA_TOOL_OPTIONS", "")} "-Duser.home={home}"'  # Java ignores HOME
    cache = os.environ.get("XDG_CACHE_HOME") or str(original / ".cache")  # it may not exist yet
    return {"HOME": str(home), "XDG_CACHE_HOME": cache, "JAVA_TOOL_OPTIONS": java_options.strip()}


def _keep_new_files(home: Path, original: Path) -> None:
    """Move what a test run has created in its temporary ``home`` to the real one, without overwriting anything."""
    for entry in home.glob("*"):
        target = original / entry.name
        if entry.name == PROPERTIES or (entry.is_symlink() and entry.readlink() == target):
            continue
        while os.path.lexists(target):  # for example, a program has replaced the symlink with a new file
            target = target.with_name(f"{target.name}.new")
        shutil.move(entry, target)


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
    if variables.get("DOCKER_HOST") and "HOME" not in variables and selects_other_daemon():
        with suppress(ImportError):  # if the block imported it, it would be too late to patch it
            import_module("testcontainers.core.config")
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
