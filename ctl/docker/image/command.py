"""Helpers for the image commands."""

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import RUNTIME_ERROR_KEY, CtlError
from knarr.ctl.lib.parsing import cli
from knarr.rpc.blocking_client import CallFailed


def filter_option(*names: str) -> cli.Parameter:
    """Return the image filter option, using the given flag names."""
    help_text = "Filter by dangling, reference, label, before, since or until; repeatable."
    return cli.option(*names, "filters", multiple=True, metavar="KEY=VALUE", help=help_text)


def report_failure(context: Context, err: CallFailed) -> None:
    """Print why the call for one image failed, so that the command can go on. Raises ``err`` if the runtime is gone."""
    if err.code == "UNAVAILABLE":
        raise err
    has_containers = err.metadata.get(RUNTIME_ERROR_KEY) == "ImageHasContainers"
    error = CtlError(err.details + ("; 'ctl cri ps -a' lists the containers" if has_containers else ""))
    error.__cause__ = err
    context.program.report(error, ())
