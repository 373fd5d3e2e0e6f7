"""Describe an instruction for the history of an image, in the same words as BuildKit.

BuildKit records instructions with their variables replaced, and formats lists as Go does. Unlike BuildKit, this module
hides credentials, because anyone who can pull an image can read its history.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from knarr.cri_runtime.build import instructions
from knarr.cri_runtime.build.state import Action, RunCommand, StageState, argument_values, exposed_ports
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.formats.redaction import HIDDEN, redact
from knarr.formats.units import format_duration

COMMENT = "buildkit.dockerfile.v0"
_SECRET_NAME = re.compile(r"(?i)secret|token|passw|credential|(?:^|_)(?:api)?(?:key|auth|pass|pwd|pat)(?:_|$)")
_ESCAPES = {"\a": r"\a", "\b": r"\b", "\f": r"\f", "\n": r"\n", "\r": r"\r", "\t": r"\t", "\v": r"\v", "\\": r"\\"}


def describe(
    instruction: instructions.Instruction, before: StageState, after: ImageConfig, action: Action | None
) -> str:
    """Return the text of an instruction's entry in the image history, or an empty string for ONBUILD."""
    if isinstance(action, RunCommand):
        arguments = [_argument(before, name, before.variables.get(name, "")) for name in before.arg_names]
        count = [f"|{len(arguments)}"] if arguments else []
        text = " ".join(["RUN", *count, *arguments, *action.argv, "# buildkit"])
    elif isinstance(instruction, instructions.Copy):
        text = _copy(instruction, before)
    else:
        text = _setting(instruction, before, after)
    return redact(text, [value for name, value in before.given_args.items() if _SECRET_NAME.search(name)])


def _setting(instruction: instructions.Instruction, before: StageState, after: ImageConfig) -> str:
    keyword = instruction.text.split()[0]
    match instruction:
        case instructions.Arg():
            text = " ".join(_argument(before, name, value) for name, value in argument_values(before, instruction))
        case instructions.Env() | instructions.Label():
            text = " ".join(f"{before.expand(name)}={before.expand(value)}" for name, value in instruction.pairs)
        case instructions.Command():
            words = after.cmd if keyword == "CMD" else after.entrypoint
            text = _list(map(_quote, words or ()))
        case instructions.Shell():
            text = _list(instruction.command)
        case instructions.Expose():
            text = _list(exposed_ports(before, instruction))
        case instructions.Volume():
            text = _list(map(before.expand, instruction.paths))
        case instructions.Healthcheck():
            text = _healthcheck(instruction.check)
        case instructions.OnBuild():
            return ""
        case _:
            values = {
                "WORKDIR": after.working_dir,
                "USER": after.user,
                "STOPSIGNAL": after.stop_signal,
                "MAINTAINER": after.author,
            }
            text = values[keyword]
    return f"{keyword} {text}"


def _argument(state: StageState, name: str, value: str | None) -> str:
    if value and name in state.given_args and _SECRET_NAME.search(name):
        value = HIDDEN
    return name if value is None else f"{name}={value}"


def _copy(copy: instructions.Copy, state: StageState) -> str:
    words = ["ADD" if copy.extract else "COPY"]
    if copy.parents:
        words.append("--parents")
    if owner := state.expand(copy.chown):
        words.append(f"--chown={owner}")
    if mode := state.expand(copy.chmod):
        words.append(f"--chmod={mode}")
    words += map(state.expand, copy.sources)
    words += [f"<<{document.name}" for document in copy.documents]
    return " ".join([*words, state.expand(copy.target), "# buildkit"])


def _healthcheck(check: Mapping[str, Any]) -> str:
    """Format a health check like Go's ``%q``, which prints the retry count as the character with that code point."""
    keys = ("Interval", "Timeout", "StartPeriod", "StartInterval")
    durations = [_quote(format_duration(check.get(key, 0))) for key in keys]
    retries = check.get("Retries", 0)
    character = chr(retries) if retries <= 0x10FFFF else "\ufffd"
    return "&{" + " ".join([_list(map(_quote, check["Test"])), *durations, _quote(character, "'")]) + "}"


def _list(words: Iterable[str]) -> str:
    return f"[{' '.join(words)}]"


def _quote(text: str, quote: str = '"') -> str:
    return quote + "".join(f"\\{char}" if char == quote else _escape(char) for char in text) + quote


def _escape(char: str) -> str:
    if char in _ESCAPES or char.isprintable():
        return _ESCAPES.get(char, char)
    code = ord(char)
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
