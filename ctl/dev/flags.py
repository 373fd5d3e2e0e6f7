"""Holds the parsed flags of ``ctl dev``, and rejects invalid combinations."""

import shutil
from collections.abc import Sequence
from dataclasses import dataclass

from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.prompts import has_terminal
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing.flags import refuse_with


@dataclass(frozen=True, kw_only=True)
class Flags:
    """The parsed command line of ``ctl dev``. See ``command.py`` for the meaning of each flag."""

    services: Sequence[str]
    """The positional arguments. They are service names, or the command to run for ``--exec`` and ``--local``."""
    selection: Selection
    """The files, services and settings given on the command line. Choices saved by earlier runs are added later."""
    logs: Sequence[str]
    no_logs: bool
    run_on: str
    exec_service: str | None
    local: str | None
    host_ports: Sequence[int]
    reset: str | None
    yes: bool
    ask: bool
    verbose: bool
    dry_run: bool
    output: str | None
    down: bool
    volumes: bool
    take_over: str | None


def check_flags(flags: Flags) -> None:
    """Raise CtlError if the flags cannot be used together."""
    _check_actions(flags)
    if flags.ask:
        _refuse(flags, "--ask", ["--down", "--exec", "--reset"])
    if flags.no_logs:
        _refuse(flags, "--no-logs", ["--logs"])
    if "-" in flags.selection.files:
        fail("stdin cannot be watched: specify a file with -f")
    if flags.host_ports and flags.local is None:
        fail("--host-port needs --local")
    if flags.output and not flags.dry_run:
        fail("-o needs --dry-run")
    if flags.dry_run:
        _refuse(flags, "--dry-run", ["--down", "--exec", "--take-over"])
    if flags.ask and not has_terminal():
        fail("--ask needs a terminal")


def _check_actions(flags: Flags) -> None:
    """Check ``--down``, ``--exec``, ``--local`` and ``--reset``, which exclude each other."""
    if flags.volumes and not flags.down:
        fail("--volumes needs --down")
    if flags.down:
        _refuse(flags, "--down", ["SERVICE", "--logs", "--no-logs"])
    if flags.down and not flags.selection.files:
        _refuse(flags, "--down", ["--image", "--profile", "--values", "--set", "--release", "--module"])
    if flags.exec_service is not None:
        _refuse(flags, "--exec", ["--down", "--run-on", "--logs", "--no-logs", "--take-over"])
        if not flags.services:
            fail(f"--exec needs a command, such as: ctl dev --exec {flags.exec_service} -- sh")
    if flags.local is not None:
        _refuse(flags, "--local", ["--down", "--exec", "--reset", "--dry-run"])
        if not flags.services:
            example = f"ctl dev --local {flags.local} -- python app.py"
            fail(f"--local needs a command, such as: {example}")
        program = flags.services[0]
        if not shutil.which(program):
            fail(f"cannot run {program}: this host has no such program. Check its name, and your PATH")
    if flags.yes and flags.reset is None:
        fail("--yes needs --reset")
    if flags.reset is not None:
        _refuse(flags, "--reset", ["--down", "--exec", "--dry-run", "SERVICE"])
        _refuse(flags, "--reset", ["--run-on", "--logs", "--no-logs", "--take-over"])


def _refuse(flags: Flags, flag: str, others: Sequence[str]) -> None:
    """Raise CtlError if any flag in ``others`` is set, because it conflicts with ``flag``."""
    values = {
        "SERVICE": flags.services,
        "--values": flags.selection.values,
        "--set": flags.selection.settings,
        "--release": flags.selection.release,
        "--image": flags.selection.images,
        "--profile": flags.selection.profiles,
        "--module": flags.selection.modules,
        "--logs": flags.logs,
        "--no-logs": flags.no_logs,
        "--run-on": flags.run_on,
        "--exec": flags.exec_service,
        "--reset": flags.reset,
        "--dry-run": flags.dry_run,
        "--down": flags.down,
        "--take-over": flags.take_over,
    }
    refuse_with(flag, {name: values[name] for name in others})
