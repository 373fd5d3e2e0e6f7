"""Defines the ``ctl image`` command group."""

from knarr.ctl.lib.parsing import cli


def filter_option(*names: str) -> cli.Parameter:
    """Return the image filter option, using the given flag names."""
    help_text = "Filter by dangling, reference, label, before, since or until; repeatable."
    return cli.option(*names, "filters", multiple=True, metavar="KEY=VALUE", help=help_text)
