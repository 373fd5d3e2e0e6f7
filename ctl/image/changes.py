"""The option that gives a new image further Dockerfile instructions."""

from ctl.parsing import cli

changes_option = cli.option(
    "-c",
    "--change",
    "changes",
    multiple=True,
    metavar="INSTRUCTION",
    help="Dockerfile instruction to apply, such as CMD or ENV; repeatable.",
)
