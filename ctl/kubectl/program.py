"""The program ``kubectl``: its tree of commands, and how it differs from ``ctl``."""

from knarr.ctl import kubectl
from knarr.ctl.lib.parsing.cli import Group, option
from knarr.ctl.lib.parsing.program import Program

SECTIONS = {
    **kubectl.SECTIONS,
    "Other commands": {
        "version": ("knarr.ctl.kubectl.version:version", "Print the versions of the client and of the server"),
        "options": ("knarr.ctl.client.help:options", "List the options that all commands accept"),
        "help": ("knarr.ctl.client.help:help_", "Show the help of a command"),
    },
}
FLAGS = (option("--kubeconfig", "config", metavar="FILE", help="The kubeconfig file to use."), *kubectl.FLAGS)


class _Kubectl(Program):
    name = "kubectl"
    sections = SECTIONS
    root = Group(
        "kubectl controls a Kubernetes cluster.",
        {name: location for commands in SECTIONS.values() for name, (location, _) in commands.items()},
        parameters=FLAGS,
    )


KUBECTL = _Kubectl()
