"""Convert parsed nodes to typed instructions, and check them as far as possible.

Variables are not replaced yet, because their values depend on the base image and on earlier instructions.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from typing import Any

from knarr.cri_runtime.build.errors import DockerfileError
from knarr.cri_runtime.build.expansion import has_open_quote, split_words
from knarr.cri_runtime.build.mounts import MountError, source_of
from knarr.cri_runtime.build.parser import (
    Dockerfile,
    Heredoc,
    Node,
    heredoc_name,
    json_list,
    parse,
    split_fields,
    split_instruction,
)
from knarr.formats.redaction import redact
from knarr.formats.units import parse_duration

NETWORKS = ("default", "none", "host")
_STAGE_NAME = re.compile(r"[a-z][a-z0-9_.-]*\Z")
SWITCHES = ("link", "parents", "unpack", "keep-git-dir")
"""The flags that need no value."""


@dataclass(frozen=True)
class Instruction:
    """The fields that all instructions have."""

    line: int
    text: str
    """The instruction as a single line for display, with passwords removed from URLs."""
    has_quoted_blank: bool = field(default=False, kw_only=True)
    """Whether an argument contains a quoted or escaped space that BuildKit would still treat as a separator."""


@dataclass(frozen=True)
class From(Instruction):
    """FROM: begins a stage."""

    image: str
    name: str | None = None
    platform: str = ""


@dataclass(frozen=True)
class Arg(Instruction):
    """An ARG instruction. ``pairs`` holds each argument's name and its default value, which may be None."""

    pairs: tuple[tuple[str, str | None], ...]


@dataclass(frozen=True)
class Env(Instruction):
    """ENV: environment variables."""

    pairs: tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class Label(Instruction):
    """LABEL: labels of the image."""

    pairs: tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class Copy(Instruction):
    """A COPY instruction, or an ADD instruction if ``extract`` is true."""

    sources: tuple[str, ...]
    target: str
    from_: str = ""
    """The stage or image given with ``--from``, or an empty string to copy from the build context."""
    chown: str = ""
    chmod: str = ""
    exclude: tuple[str, ...] = ()
    documents: tuple[Heredoc, ...] = ()
    extract: bool = False
    """True for ADD, which unlike COPY unpacks local archives and downloads URLs."""
    unpack: bool | None = None
    """The value of ``--unpack``. If None, local archives are unpacked and downloaded archives are not."""
    checksum: str = ""
    """The digest of a URL's content, or the commit of a git repository."""
    keep_git_dir: bool = False
    parents: bool = False
    """Whether to recreate the source's parent directories at the destination (``--parents``)."""
    link: bool = False
    """Whether to create the layer independently of the layers below it (``--link``)."""


@dataclass(frozen=True)
class Run(Instruction):
    """RUN: a command in the stage's file system."""

    command: tuple[str, ...] | str
    """The words of the exec form, or the text of the shell form."""
    documents: tuple[Heredoc, ...] = ()
    mounts: tuple[str, ...] = ()
    """The unparsed values of the ``--mount`` flags, such as ``type=cache,target=/root/.cache``."""
    sources: tuple[str, ...] = ()
    """The stages or images that are mounted."""
    network: str = "default"
    """The network mode, which is ``default``, ``none`` or ``host``."""


@dataclass(frozen=True)
class Command(Instruction):
    """CMD or ENTRYPOINT."""

    keyword: str
    command: tuple[str, ...] | str


@dataclass(frozen=True)
class Shell(Instruction):
    """SHELL: the shell for the shell form of commands."""

    command: tuple[str, ...]


@dataclass(frozen=True)
class Workdir(Instruction):
    """WORKDIR: the working directory, created if it does not exist."""

    path: str


@dataclass(frozen=True)
class User(Instruction):
    """USER: user and group of the process."""

    user: str


@dataclass(frozen=True)
class Expose(Instruction):
    """EXPOSE: the ports that the image listens on."""

    ports: tuple[str, ...]


@dataclass(frozen=True)
class Volume(Instruction):
    """VOLUME: the mount points of volumes."""

    paths: tuple[str, ...]


@dataclass(frozen=True)
class StopSignal(Instruction):
    """STOPSIGNAL: the signal that asks the process to stop."""

    signal: str


@dataclass(frozen=True)
class Healthcheck(Instruction):
    """A HEALTHCHECK instruction. ``check`` holds the settings in the format of the image config."""

    check: Mapping[str, Any]


@dataclass(frozen=True)
class OnBuild(Instruction):
    """ONBUILD: an instruction for images that are built from this one."""

    trigger: str


@dataclass(frozen=True)
class Maintainer(Instruction):
    """MAINTAINER: the author. Deprecated; use LABEL."""

    name: str


def read(dockerfile: Dockerfile) -> tuple[Instruction, ...]:
    """Convert all instructions. Raises DockerfileError with the line and the cause."""
    instructions = tuple(_Reader(node, dockerfile.escape).read() for node in dockerfile.nodes)
    for instruction in instructions:
        if isinstance(instruction, From):
            return instructions
        if not isinstance(instruction, Arg):
            raise DockerfileError(instruction.line, "only ARG is allowed before the first FROM")
    raise DockerfileError(instructions[-1].line, "there is no FROM: a build starts from a base image, or FROM scratch")


def read_triggers(texts: Sequence[str], line: int, escape: str) -> list[Instruction]:
    """Parse the ONBUILD triggers of a base image, for the stage that begins at ``line``. Raises DockerfileError."""
    try:
        nodes = parse("\n".join(("FROM scratch", *texts)).encode()).nodes
        triggers = [_Reader(node, escape).read() for node in nodes[1:]]
    except DockerfileError as err:
        raise DockerfileError(line, f"ONBUILD of the base: {err.message}" if line else err.message) from err
    if any(isinstance(trigger, From) for trigger in triggers):
        raise DockerfileError(line, "ONBUILD of the base cannot trigger FROM")
    return [replace(trigger, line=line) for trigger in triggers]


class _Reader:
    """Converts one parsed Dockerfile line to a typed instruction."""

    def __init__(self, node: Node, escape: str) -> None:
        self._node = node
        self._escape = escape
        self._flags: dict[str, list[str]] = {}
        self._has_quoted_blank = False

    def read(self) -> Instruction:
        reader = _READERS.get(self._node.keyword)
        if reader is None:
            raise self._unknown_instruction()
        if not self._node.text and self._node.keyword not in ("RUN", "CMD", "ENTRYPOINT"):
            raise self._error("requires an argument")
        for name, value in self._node.flags:
            self._flags.setdefault(name, []).append(value or "")
        instruction = reader(self)
        if self._flags:
            raise self._error(f"does not support the flag --{next(iter(self._flags))}")
        return replace(instruction, has_quoted_blank=self._has_quoted_blank)

    def _unknown_instruction(self) -> DockerfileError:
        keyword = self._node.keyword
        close = get_close_matches(keyword, _READERS, 1)
        hint = f"; did you mean {close[0]}?" if close else f"; valid instructions are {', '.join(sorted(_READERS))}"
        return DockerfileError(self._node.line, f"unknown instruction {keyword}{hint}")

    def _error(self, message: str) -> DockerfileError:
        return DockerfileError(self._node.line, f"{self._node.keyword} {message}")

    def _common(self) -> tuple[int, str]:
        flags = [f"--{name}={value}" if value else f"--{name}" for name, value in self._node.flags]
        return self._node.line, redact(" ".join([self._node.keyword, *flags, self._node.text]))

    def _flag(self, name: str) -> str:
        values = self._flags.pop(name, [""])
        if len(values) > 1:
            raise self._error(f"takes --{name} only once")
        return values[0]

    def _switch(self, name: str) -> bool:
        """Read a boolean flag, written as ``--name``, ``--name=true`` or ``--name=false``."""
        is_present = name in self._flags
        value = self._flag(name).lower() or "true"
        if value not in ("true", "false"):
            raise self._error(f"takes --{name}=true or false, not {value}")
        return is_present and value == "true"

    def _words(self) -> list[str]:
        return split_words(self._node.text, self._escape)

    def _fields(self) -> tuple[str, ...]:
        """Split at all blanks as BuildKit does, unless that would break a quoted or escaped path."""
        fields = split_fields(self._node.text)
        is_quoted = any(has_open_quote(word, self._escape) for word in fields)
        is_escaped = self._node.keyword in ("COPY", "ADD") and f"{self._escape} " in self._node.text
        words = self._words()
        self._has_quoted_blank = (is_quoted or is_escaped) and words != fields
        if self._has_quoted_blank and not has_open_quote(self._node.text, self._escape):
            return tuple(words)
        return tuple(fields)

    def _json(self, text: str | None = None) -> tuple[str, ...] | None:
        """Parse exec-form arguments (a JSON list). Return None if the arguments are in shell form."""
        words = json_list(self._node.text if text is None else text)
        if words is None:
            return None
        if not all(isinstance(word, str) for word in words):
            raise self._error("takes only strings in its JSON form")
        return tuple(map(str, words))

    def _form(self) -> tuple[str, ...] | str:
        words = self._json()
        return self._node.text if words is None else words

    def from_(self) -> Instruction:
        words = self._words()
        platform = self._flag("platform")
        if len(words) == 1:
            return From(*self._common(), words[0], None, platform)
        if len(words) != 3 or words[1].upper() != "AS":
            raise self._error("must be FROM image or FROM image AS name")
        name = words[2].lower()
        if not _STAGE_NAME.match(name):
            raise self._error(
                f'has an invalid stage name "{words[2]}": use a letter, then letters, digits, "_", "." and "-"'
            )
        return From(*self._common(), words[0], name, platform)

    def arg(self) -> Instruction:
        pairs = []
        for word in self._words():
            name, equals, value = word.partition("=")
            if not name:
                raise self._error(f'needs a name before "{word}", without a space between them')
            pairs.append((name, value if equals else None))
        return Arg(*self._common(), tuple(pairs))

    def _pairs(self) -> tuple[tuple[str, str], ...]:
        """Parse ``KEY=value`` pairs, or the legacy form ``KEY value``."""
        words = self._words()
        if "=" not in words[0]:
            name, *rest = split_fields(self._node.text, 1)
            if not rest:
                raise self._error(f"needs a value: {name}=value")
            return ((name, rest[0]),)
        for word in words:
            if "=" not in word or word.startswith("="):
                raise self._error(f'takes name=value pairs, not "{word}"')
        return tuple((w.partition("=")[0], w.partition("=")[2]) for w in words)

    def env(self) -> Instruction:
        return Env(*self._common(), self._pairs())

    def label(self) -> Instruction:
        return Label(*self._common(), self._pairs())

    def copy(self) -> Instruction:
        words = self._json() or self._fields()
        if len(words) < 2:
            raise self._error("needs at least one source and a destination")
        if heredoc_name(words[-1]):
            raise self._error(f"needs a destination after the here-document {words[-1]}")
        documents = {document.name: document for document in self._node.heredocs}
        names = [heredoc_name(word) for word in words[:-1]]
        extract = self._node.keyword == "ADD"
        source = "" if extract else self._flag("from")
        if "$" in source:
            raise self._error(
                f"does not support variables in --from: define a stage with FROM {source} AS name, and use --from=name"
            )
        return Copy(
            *self._common(),
            tuple(word for word in words[:-1] if heredoc_name(word) not in documents),
            words[-1],
            source,
            self._flag("chown"),
            self._flag("chmod"),
            tuple(self._flags.pop("exclude", [])),
            tuple(documents[name] for name in names if name and name in documents),
            extract,
            self._switch("unpack") if extract and "unpack" in self._flags else None,
            self._flag("checksum") if extract else "",
            self._switch("keep-git-dir") if extract else False,
            False if extract else self._switch("parents"),
            self._switch("link"),
        )

    def run(self) -> Instruction:
        mounts = tuple(self._flags.pop("mount", []))
        try:
            sources = tuple(filter(None, map(source_of, mounts)))
        except MountError as err:
            raise self._error(str(err)) from err
        self._refuse_insecure(self._flag("security"))
        network = self._flag("network") or "default"
        if network not in NETWORKS:
            raise self._error(f"takes --network={', '.join(NETWORKS)}, not {network}")
        return Run(*self._common(), self._form(), self._node.heredocs, mounts, sources, network)

    def _refuse_insecure(self, security: str) -> None:
        if security == "insecure":
            raise self._error(
                "--security=insecure is refused: build commands have no more privileges than other containers; "
                "for more, use 'ctl container run --privileged'"
            )
        if security not in ("", "sandbox"):
            raise self._error(f"takes --security=sandbox, not {security}")

    def command(self) -> Instruction:
        return Command(*self._common(), self._node.keyword, self._form())

    def shell(self) -> Instruction:
        words = self._json()
        if not words:
            raise self._error('requires the JSON form: SHELL ["/bin/sh", "-c"]')
        return Shell(*self._common(), words)

    def workdir(self) -> Instruction:
        return Workdir(*self._common(), self._node.text)

    def user(self) -> Instruction:
        return User(*self._common(), self._node.text)

    def expose(self) -> Instruction:
        return Expose(*self._common(), self._fields())

    def volume(self) -> Instruction:
        words = self._json()
        paths = self._fields() if words is None else tuple(word.strip() for word in words)
        if not paths or not all(paths):
            raise self._error("does not accept an empty path")
        return Volume(*self._common(), paths)

    def stop_signal(self) -> Instruction:
        return StopSignal(*self._common(), self._node.text)

    def healthcheck(self) -> Instruction:
        kind, *rest = self._node.text.split(maxsplit=1)
        if kind.upper() == "NONE":
            self._flags.clear()
            return Healthcheck(*self._common(), {"Test": ["NONE"]})
        if kind.upper() != "CMD" or not rest:
            raise self._error("must be HEALTHCHECK NONE or HEALTHCHECK [flags] CMD command")
        words = self._json(rest[0])
        if words == ():
            raise self._error("needs a command after CMD")
        check: dict[str, Any] = {"Test": ["CMD-SHELL", rest[0]] if words is None else ["CMD", *words]}
        for flag, key in (
            ("interval", "Interval"),
            ("timeout", "Timeout"),
            ("start-period", "StartPeriod"),
            ("start-interval", "StartInterval"),
        ):
            value = self._flag(flag)
            if value:
                check[key] = self._duration_ns(flag, value)
        retries = self._flag("retries")
        if retries:
            check["Retries"] = self._count(retries)
        return Healthcheck(*self._common(), {key: value for key, value in check.items() if value})

    def _count(self, text: str) -> int:
        if not re.fullmatch(r"\+?[0-9]{1,9}", text):
            raise self._error(f'takes a number for --retries, not "{text}"')
        return int(text)

    def _duration_ns(self, flag: str, text: str) -> int:
        with suppress(ValueError):
            if 0 <= (nanos := parse_duration(text)) < 1 << 63:
                return nanos
        raise self._error(f'takes a duration such as 30s for --{flag}, not "{text}"')

    def on_build(self) -> Instruction:
        trigger = split_instruction(self._node.text, self._node.line, self._escape)
        if trigger.keyword in ("ONBUILD", "FROM", "MAINTAINER"):
            raise self._error(f"cannot trigger {trigger.keyword}")
        # BuildKit checks only the syntax of lists and pairs now, and everything else when the trigger runs.
        if trigger.keyword in ("ENV", "LABEL") and trigger.text:
            _Reader(trigger, self._escape)._pairs()
        elif trigger.keyword in ("RUN", "CMD", "ENTRYPOINT", "COPY", "ADD", "SHELL", "VOLUME"):
            self._json(trigger.text)
        documents = [f"\n{document.original}{document.name}" for document in self._node.heredocs]
        return OnBuild(*self._common(), self._node.text + self._node.trailing_blanks + "".join(documents))

    def maintainer(self) -> Instruction:
        return Maintainer(*self._common(), self._node.text)


_READERS: dict[str, Callable[[_Reader], Instruction]] = {
    "FROM": _Reader.from_,
    "ARG": _Reader.arg,
    "ENV": _Reader.env,
    "LABEL": _Reader.label,
    "COPY": _Reader.copy,
    "ADD": _Reader.copy,
    "RUN": _Reader.run,
    "CMD": _Reader.command,
    "ENTRYPOINT": _Reader.command,
    "SHELL": _Reader.shell,
    "WORKDIR": _Reader.workdir,
    "USER": _Reader.user,
    "EXPOSE": _Reader.expose,
    "VOLUME": _Reader.volume,
    "STOPSIGNAL": _Reader.stop_signal,
    "HEALTHCHECK": _Reader.healthcheck,
    "ONBUILD": _Reader.on_build,
    "MAINTAINER": _Reader.maintainer,
}
