"""The ``--change`` option, which applies Dockerfile instructions to a new image."""

from knarr.ctl.lib.parsing import cli

changes_option = cli.option(
    "-c",
    "--change",
    "changes",
    multiple=True,
    metavar="INSTRUCTION",
    help="Dockerfile instruction to apply, such as CMD or ENV; repeatable.",
)
