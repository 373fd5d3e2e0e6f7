"""Explains why a container's command cannot be executed, or does not do what it seems to.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Sequence
from posixpath import basename
from typing import TYPE_CHECKING

from knarr.control.insight.formatting import Finding, Step
from knarr.control.insight.shared import files
from knarr.control.insight.shared.subject import Subject
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import Program

SHELLS = ("sh", "bash", "ash", "dash", "zsh")
SHELL_FLAG = re.compile(r"-[a-z]*c")
SHELL_OPERATORS = ("&&", "||", "|", ">", ">>", "2>&1", "&")
CONVERT_TO_LF = "convert the script to LF line endings, for example with dos2unix"
COMPLAINT = "not found|no such|can.?t |cannot|illegal|invalid|unknown|unexpected|unrecognized|error"


def shell_script(spec: core.Container) -> list[str]:
    """Return the arguments after ``sh -c`` in a container's command, or an empty list for other commands."""
    words = [*spec.command, *spec.args]
    start = next((index + 1 for index, word in enumerate(words) if SHELL_FLAG.fullmatch(word)), 0)
    return words[start:] if start and basename(words[0]) in SHELLS else []


def doubtful_command(subject: Subject) -> Iterator[Finding]:
    """Report misuses of the shell in a command, such as ``&&`` without a shell or extra arguments after ``sh -c``."""
    spec = subject.received()
    words = [*spec.command, *spec.args]
    script = shell_script(spec)
    # The other items become $0, $1 and so on, so a script that uses these means to have them.
    if len(script) > 1 and not re.search(r"\$\{?[0-9@*]", script[0]):
        step = subject.edit("write the whole script as one item of the list")
        yield f"the shell runs only the first item after -c, and ignores the other {len(script) - 1}", [step]
    has_shell = any(basename(word) in SHELLS or SHELL_FLAG.fullmatch(word) for word in words)
    if spec.command and not has_shell and (operator := next((word for word in words if word in SHELL_OPERATORS), "")):
        step = subject.edit("run it with a shell: command: [sh, -c, 'THE WHOLE LINE']")
        yield f"its program receives '{operator}' as an argument, because no shell runs its command", [step]


def why_not_started(subject: Subject, error: str) -> Finding | None:
    """Explain a container start error that is caused by the executable or a mount. Return None for other errors."""
    for pattern, explain in (
        ("exec format error", _unknown_format),
        ("no such program|executable file not found|cannot exec: no such file", _missing_executable),
        (r"exec\b.*permission denied", _denied_executable),
    ):
        if files.matching([error], pattern):
            return explain(subject)
    return files.directory_for_file(subject, files.matching([error], "(not|is) a directory"))


def _program(subject: Subject) -> Program | None:
    """Return details of the container's executable, or None if they are unavailable."""
    facts = subject.facts()
    return facts.program if facts is not None and facts.has_files else None


def _change_file(subject: Subject, path: str, change: str) -> Step:
    """Suggest changing a file, either in the volume that provides the file or by rebuilding the image."""
    mount = subject.mount_of(path)
    return subject.edit(f"{change} (the file is in {mount.label})") if mount else subject.build(change)


def _unknown_format(subject: Subject) -> Finding:
    program = _program(subject)
    (text, steps) = subject.wrong_architecture()
    if program is None or not program.path or program.format == "script":
        return "the kernel does not recognize its program as a script or as an executable for this node", steps
    if program.format == "elf":
        return text, steps
    step = _change_file(subject, program.path, "add a first line such as #!/bin/sh")
    return f"{program.path} is neither a binary nor a script with a '#!' line", [step]


def _missing_executable(subject: Subject) -> Finding:
    """Explain a "not found" error at container start, which can mean a missing program or a missing interpreter."""
    program = _program(subject)
    command = list(subject.spec.command)
    name = program.name if program is not None else next(iter(command), "its ENTRYPOINT or CMD")
    if name.startswith("-") or (command and command[0].startswith("-")):
        return _flag_as_program(subject, name)
    if program is not None and program.is_outside_path:
        step = _set_program(subject, program.path, "use the full path")
        return f"{name} is not in the container's $PATH, but {program.path} exists", [step]
    if program is not None and program.missing_interpreter:
        return _missing_interpreter(subject, program)
    if hidden := files.hidden_file(subject, [f"'{name}'", name]):
        return hidden
    step = _set_program(subject, "PROGRAM", "use an executable that exists in the image")
    if program is None or program.path:
        return f"{name}, or an interpreter that it needs, was not found", [step]
    if "/" not in name and any(variable.name == "PATH" for variable in subject.received().env):
        step = subject.edit("list all directories in PATH; $PATH is not expanded to that of the image")
        setting = subject.term("env", "its environment")
        return f"{name} is not in the PATH that {setting} sets, which replaces that of the image", [step]
    if len(command) == 1 and " " in name:
        change = "run it with a shell, or make each word an item of the list"
        step = subject.patch({"command": ["sh", "-c", name]}, change)
        return f"its command is the single word '{name}', and the container has no executable of that name", [step]
    return f"its container has no executable {name}{'' if '/' in name else ' in $PATH'}", [step]


def _set_program(subject: Subject, program: str, change: str) -> Step:
    command = subject.spec.command
    return subject.patch({"command": [program, *command[1:]]}, change) if command else subject.build(change)


def _flag_as_program(subject: Subject, flag: str) -> Finding:
    if not (command := subject.spec.command):
        step = subject.patch({"command": ["PROGRAM"]}, "name the program that gets these args")
        text = f"its args begin with the flag {flag}, but they replace the image's CMD, and it has no ENTRYPOINT"
        return text, [step]
    rule = subject.term("command replaces the image's ENTRYPOINT, args its CMD", "a command replaces the image's CMD")
    change = subject.term("pass the flags as args", "put the program before its flags")
    step = subject.patch({"command": None, "args": [*command, *subject.spec.args]}, change)
    return f"its command begins with the flag {command[0]}: {rule}", [step]


def _missing_interpreter(subject: Subject, program: Program) -> Finding:
    if program.missing_interpreter.endswith("\r"):
        step = _change_file(subject, program.path, CONVERT_TO_LF)
        return f"the script {program.path} has Windows line endings (CRLF), so its '#!' line names no program", [step]
    role = "interpreter" if program.format == "script" else "dynamic loader"
    text = f"{program.path} exists, but its {role} {program.missing_interpreter!r} does not"
    return text, [subject.build(f"use a base image that has this {role}")]


def _denied_executable(subject: Subject) -> Finding:
    program = _program(subject)
    if program is None or not program.path or program.is_executable:
        return "it is not permitted to execute its program", [subject.edit("check its command and its user")]
    if (mount := subject.mount_of(program.path)) is None:
        step = subject.build("make it executable, for example with COPY --chmod=755")
    elif mount.path == program.path and (finding := files.directory_for_file(subject, [program.path])):
        return finding
    else:
        means = "chmod +x" if mount.host_path else subject.term("defaultMode: 0755", "chmod +x")
        step = subject.edit(f"make it executable in {mount.label}, for example with {means}")
    return f"{program.path} is not an executable file", [step]


def _crlf_script(subject: Subject, log: Sequence[str]) -> Finding | None:
    program = _program(subject) if files.matching(log, COMPLAINT) else None
    if program is None or not (path := program.crlf_script):
        return None
    return f"the script {path} has Windows line endings (CRLF)", [_change_file(subject, path, CONVERT_TO_LF)]


def _repeated_program(subject: Subject, log: Sequence[str]) -> Finding | None:
    errors = files.matching(log, COMPLAINT)
    program = _program(subject) if errors else None
    if program is None or not program.is_repeated or not any(basename(program.name) in line for line in errors):
        return None
    setting = subject.term("args", "command")
    text = f"{program.name} receives its own name as an argument: the entrypoint comes before its {setting}"
    return text, [subject.edit(f"remove {basename(program.name)} from its {setting}")]


CHECKS = (_crlf_script, _repeated_program)
