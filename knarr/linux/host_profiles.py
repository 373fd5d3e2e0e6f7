"""Finds the host's AppArmor profiles that could accidentally confine programs in containers.

AppArmor attaches profiles by the path that a process sees. If a container has no profile of its own, which is always
the case without root, the host's profile for /usr/sbin/mysqld also applies to the image's /usr/sbin/mysqld.

Any user may read the names and modes of the loaded profiles. The kernel does not keep their path patterns as text, so
these are read from the profiles' source files. Source: apparmor.d(5), and security/apparmor/apparmorfs.c in the kernel.
"""

import functools
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import NamedTuple

SECURITYFS = Path("/sys/kernel/security")
LOADED = SECURITYFS / "apparmor/policy/profiles"
SOURCES = Path("/etc/apparmor.d")
_ENFORCING_MODES = ("enforce", "kill")
_WORD = r'(?:"[^"\n]+"|\S+)'
_PATTERN = rf'(?="?[/@]){_WORD}'
_HEADER = re.compile(
    rf"^\s*(?:profile\s+(?P<name>{_WORD})(?:\s+(?P<pattern>{_PATTERN}))?|(?P<path>{_PATTERN}))"
    r"(?:\s+(?:\w+\s*=\s*)?\([^)]*\))*\s*\{(?=\s|\}|$)",
    re.MULTILINE,
)
_ASSIGNMENT = re.compile(r"^\s*(@\{\w+\})\s*\+?=([^#\n]*)", re.MULTILINE)
_VARIABLE = re.compile(r"@\{\w+\}")
_TOKEN = re.compile(r"\*\*|\[[^]]+\]|\\.|.")
_REGEX_OF_TOKEN = {"**": ".*", "*": "[^/]*", "?": "[^/]", "{": "(?:", ",": "|", "}": ")"}


class HostProfile(NamedTuple):
    """An AppArmor profile, with the path pattern of the programs that it confines, and its source file if known."""

    name: str
    pattern: str
    file: str = ""

    def attaches_to(self, path: str) -> bool:
        """Return whether the profile applies to the program at ``path``, which must not contain symlinks."""
        regex = _compile(self.pattern)
        return regex is not None and regex.fullmatch(path) is not None


def unload_command(name: str, file: str) -> str:
    """Return the shell command that unloads an AppArmor profile until the host restarts."""
    if file:
        return f"sudo apparmor_parser -R {quote(file)}"
    return f"printf %s {quote(name)} | sudo tee {SECURITYFS}/apparmor/.remove"


def read_enforced(loaded: Path = LOADED, sources: Path = SOURCES) -> list[HostProfile]:
    """Return the enforced AppArmor profiles that attach to programs by path, sorted by name."""
    names = sorted(_enforced_names(loaded))
    declared: dict[str, HostProfile] = {}
    for file in _entries(sources) if names else ():
        with suppress(OSError):
            for profile in parse_source(file.read_text(errors="replace"), str(file)):
                declared.setdefault(profile.name, profile)
    return [declared.get(name) or _guess_profile(name) for name in names]


def _guess_profile(name: str) -> HostProfile:
    """Guess the path pattern of a profile whose source was not found, assuming that it is named after its program."""
    attachment = name if name.startswith("/") else f"**/{name}"
    return HostProfile(name, attachment)


def parse_source(text: str, file: str) -> Iterator[HostProfile]:
    """Yield the profiles in an AppArmor source file that attach by path. Undefined variables become wildcards."""
    values: dict[str, list[str]] = {}
    for variable, words in _ASSIGNMENT.findall(text):
        values.setdefault(variable, []).extend(word.strip('"') for word in re.findall(_WORD, words))
    alternatives = {variable: "{" + ",".join(words) + "}" for variable, words in values.items()}
    for header in _HEADER.finditer(text):
        name = (header["name"] or header["path"]).strip('"')
        pattern = (header["pattern"] or name).strip('"')
        if pattern.startswith(("/", "@")):
            pattern = _VARIABLE.sub(lambda match: alternatives.get(match[0], match[0]), pattern)
            pattern = f"**/{name}" if _VARIABLE.fullmatch(pattern) else _VARIABLE.sub("**", pattern)
            yield HostProfile(name, pattern, file)


def _enforced_names(loaded: Path) -> Iterator[str]:
    for directory in _entries(loaded):
        with suppress(OSError):  # it was unloaded meanwhile
            name, attach, mode = (_read_line(directory / file) for file in ("name", "attach", "mode"))
            # For a profile without a pattern, the kernel repeats the name.
            if mode in _ENFORCING_MODES and (attach != name or name.startswith("/")):
                yield name


def _read_line(file: Path) -> str:
    return file.read_text(errors="replace").removesuffix("\n")


def _entries(directory: Path) -> list[Path]:
    try:
        return sorted(directory.iterdir())
    except OSError:
        return []


@functools.lru_cache(maxsize=1024)
def _compile(pattern: str) -> re.Pattern[str] | None:
    try:
        parts = [_to_regex(token) for token in _TOKEN.findall(pattern)]
        return re.compile("".join(parts))
    except re.error:
        return None


def _to_regex(token: str) -> str:
    if token.startswith("["):
        return token
    return _REGEX_OF_TOKEN.get(token) or re.escape(token[-1])
