"""The ``cri`` group, to which the other modules add their commands, and crictl's global flags."""

import math
import os
from dataclasses import replace
from pathlib import Path
from typing import Any

from ctl.connecting.context import RUNTIME_VARIABLE, Context
from ctl.cri.options import duration
from ctl.cri.settings import DEFAULT_PATH, Settings, read
from ctl.errors import CtlError
from ctl.parsing import cli


def seconds(text: str) -> int:
    """A parameter type: the seconds of ``2s``, ``1m`` or a bare number, rounded up."""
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
        help="The image service's socket, when it is another.",
    ),
    cli.option("-t", "--timeout", type=seconds, metavar="DURATION", help="How long to wait for the runtime."),
    cli.option("--max-retries", type=int, metavar="N", help="Wait so many times more; negative is for ever."),
    cli.option("-D", "--debug", is_flag=True, default=None, help="Tell every call and answer on standard error."),
)


def _begin(context: Context, **flags: Any) -> None:
    context.of_cri = flags


cri = cli.Group(
    "Look at the node runtime, and drive it by hand: crictl's commands, on any CRI socket.",
    {},
    {"image": "images", "img": "images", "event": "events"},
    FLAGS,
    begin=_begin,
)


def file_of(context: Context) -> Path:
    """The file with crictl's settings."""
    return context.of_cri.get("file") or DEFAULT_PATH


def settings_of(context: Context) -> Settings:
    """The settings from flags, variables and crictl.yaml. Raises CtlError."""
    file = context.of_cri.get("file")
    given = {name: value for name, value in context.of_cri.items() if name != "file" and value not in (None, "")}
    try:
        settings = read(file_of(context))
    except FileNotFoundError:
        if file is not None:
            raise CtlError(f"{file} does not exist: write it with ctl cri --config {file} config --set ...") from None
        settings = Settings()
    return replace(settings, **{**given, "runtime_endpoint": _endpoint(context, given, settings.runtime_endpoint)})


def _endpoint(context: Context, given: dict[str, Any], written: str) -> str:
    """The runtime's endpoint: from flags, the variable, a config file that was named, a cluster that is up, the default
    config file, or the default socket, in this order."""
    flag = given.get("runtime_endpoint") or context.runtime_flag or os.environ.get(RUNTIME_VARIABLE)
    own = context.runtime_endpoint
    if flag or not written:
        return flag or own
    is_named = context.of_cri.get("file") is not None
    return own if not is_named and Path(own.removeprefix("unix://")).exists() else written
