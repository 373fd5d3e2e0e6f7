"""Defines the ``ctl cri`` command group and crictl's global flags."""

import math
import os
import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any

from knarr.ctl.client.context import RUNTIME_VARIABLE, Context
from knarr.ctl.crictl.options import duration
from knarr.ctl.crictl.settings import DEFAULT_PATH, Settings, read
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli


def seconds(text: str) -> int:
    """Parse a duration such as ``2s``, ``1m`` or ``30``, and round it up to whole seconds."""
    return math.ceil(duration(text))


FLAGS = (
    cli.option(
        *("-c", "--config", "file"),
        type=cli.PATH,
        envvar="CRI_CONFIG_FILE",
        metavar="FILE",
        help=f"crictl's settings [$CRI_CONFIG_FILE, else {DEFAULT_PATH}].",
    ),
    cli.option("-r", "--runtime-endpoint", default="", metavar="URL", help=f"The CRI socket [${RUNTIME_VARIABLE}]."),
    cli.option(
        *("-i", "--image-endpoint"),
        default="",
        envvar="IMAGE_SERVICE_ENDPOINT",
        metavar="URL",
        help="The image service's socket, if it is different [$IMAGE_SERVICE_ENDPOINT].",
    ),
    cli.option("-t", "--timeout", type=seconds, metavar="DURATION", help="Timeout for connecting to the runtime."),
    cli.option("--max-retries", type=int, metavar="N", help="Number of connection retries; negative is unlimited."),
    cli.option("-D", "--debug", is_flag=True, default=None, help="Log every call and response to standard error."),
)


def _begin(context: Context, **flags: Any) -> None:
    context.of_cri = flags


cri = cli.Group(
    "Inspect and control the node runtime with crictl's commands, on any CRI socket.",
    {},
    {"image": "images", "img": "images", "event": "events"},
    FLAGS,
    begin=_begin,
)


def file_of(context: Context) -> Path:
    """Return the path of crictl's settings file."""
    return context.of_cri.get("file") or DEFAULT_PATH


def settings_of(context: Context) -> Settings:
    """The settings from flags, variables and crictl.yaml. Raises CtlError."""
    file = context.of_cri.get("file")
    flags = {name: value for name, value in context.of_cri.items() if name != "file" and value not in (None, "")}
    try:
        settings = read(file_of(context))
    except FileNotFoundError:
        if file is not None:
            command = f"ctl cri --config {shlex.quote(str(file))} config --set ..."
            raise CtlError(f"{file} does not exist: write it with {command}") from None
        settings = Settings()
    has_target_flag = context.has_local_cluster_flag or context.runtime_flag or "runtime_endpoint" in flags
    if has_target_flag and "image_endpoint" not in context.given_options:
        flags.pop("image_endpoint", None)  # it comes from the environment
    if has_target_flag and "file" not in context.given_options:
        # The user did not name this file on the command line, and its endpoints may be those of another cluster.
        settings = replace(settings, runtime_endpoint="", image_endpoint="")
    return replace(settings, **{**flags, "runtime_endpoint": _endpoint(context, flags, settings.runtime_endpoint)})


def _endpoint(context: Context, flags: dict[str, Any], configured: str) -> str:
    """Return the endpoint of the runtime to connect to.

    In order of precedence, it comes from a flag, the environment, an explicitly given config file, the running local
    cluster, the default config file, or the default socket path.
    """
    flag = flags.get("runtime_endpoint") or context.runtime_flag or os.environ.get(RUNTIME_VARIABLE)
    cluster_endpoint = context.runtime_endpoint
    if flag or not configured:
        return flag or cluster_endpoint
    if context.of_cri.get("file") is not None:
        return configured
    if Path(cluster_endpoint.removeprefix("unix://")).exists():
        return cluster_endpoint
    if configured != cluster_endpoint and (context.state_dir or os.access(context.layout.settings, os.F_OK)):
        warning = f"Warning: the runtime of {context.layout.state_dir} is stopped: using {configured} of {DEFAULT_PATH}"
        context.resolve_once("runtime warning", lambda _: cli.echo(warning, err=True))
    return configured
