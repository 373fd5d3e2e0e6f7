"""Defines the ``ctl image`` command group."""

from knarr.ctl.lib.parsing import cli

image = cli.Group(
    "Build, tag, push, pull and inspect images on this node's runtime, with docker's commands.",
    {
        "build": "knarr.ctl.projects.build.commands:build",
        "from-host": "knarr.ctl.projects.build.commands:from_host",
        "history": "knarr.ctl.docker.image.listing:history",
        "import": "knarr.ctl.docker.image.rootfs:import_",
        "inspect": "knarr.ctl.docker.image.listing:inspect",
        "load": "knarr.ctl.docker.image.archive:load",
        "login": "knarr.ctl.docker.image.login:login",
        "logout": "knarr.ctl.docker.image.login:logout",
        "ls": "knarr.ctl.docker.image.listing:ls",
        "prune": "knarr.ctl.docker.image.tags:prune",
        "pull": "knarr.ctl.docker.image.transfer:pull",
        "push": "knarr.ctl.docker.image.transfer:push",
        "referrers": "knarr.ctl.docker.image.transfer:referrers",
        "rm": "knarr.ctl.docker.image.tags:rm",
        "save": "knarr.ctl.docker.image.archive:save",
        "tag": "knarr.ctl.docker.image.tags:tag",
    },
    {"list": "ls", "remove": "rm"},
)


def filter_option(*names: str) -> cli.Parameter:
    """Return the image filter option, using the given flag names."""
    help_text = "Filter by dangling, reference, label, before, since or until; repeatable."
    return cli.option(*names, "filters", multiple=True, metavar="KEY=VALUE", help=help_text)
