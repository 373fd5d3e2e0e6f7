"""Defines the ``ctl image`` command group."""

from knarr.ctl.lib.parsing import cli

image = cli.Group(
    "Build, tag, push, pull and inspect images on this node's runtime, with docker's commands.",
    {
        "build": "knarr.ctl.projects.build.commands:build",
        "from-host": "knarr.ctl.projects.build.commands:from_host",
        "history": "knarr.ctl.image.listing:history",
        "import": "knarr.ctl.image.rootfs:import_",
        "inspect": "knarr.ctl.image.listing:inspect",
        "load": "knarr.ctl.image.archive:load",
        "login": "knarr.ctl.image.login:login",
        "logout": "knarr.ctl.image.login:logout",
        "ls": "knarr.ctl.image.listing:ls",
        "prune": "knarr.ctl.image.tags:prune",
        "pull": "knarr.ctl.image.transfer:pull",
        "push": "knarr.ctl.image.transfer:push",
        "referrers": "knarr.ctl.image.transfer:referrers",
        "rm": "knarr.ctl.image.tags:rm",
        "save": "knarr.ctl.image.archive:save",
        "tag": "knarr.ctl.image.tags:tag",
    },
    {"list": "ls", "remove": "rm"},
)


def filter_option(*names: str) -> cli.Parameter:
    """Return the image filter option, using the given flag names."""
    help_text = "Filter by dangling, reference, label, before, since or until; repeatable."
    return cli.option(*names, "filters", multiple=True, metavar="KEY=VALUE", help=help_text)
