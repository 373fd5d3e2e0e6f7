"""Find programs in a container that the host's AppArmor profiles confine (see ``knarr.linux.host_profiles``).

The container may have exited, so its processes cannot be inspected. Only programs that appear in its command, its
logged errors or its entrypoint script are checked, since images contain many programs that never run.
"""

import posixpath
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from knarr.cri_runtime.pod import file_errors
from knarr.cri_runtime.shim.init import candidate_paths
from knarr.cri_runtime.shim.spec import Spec
from knarr.linux.host_profiles import HostProfile

RealPath = Callable[[str], str]
"""A function that resolves symlinks in a container path, and returns "" unless the result is an executable file."""

WORD = re.compile(r"[\w./+-]{1,200}", re.ASCII)
COMMENT = re.compile(r"^\s*#.*", re.MULTILINE)
COMMAND_WORDS_MAX = 64
WORDS_MAX = 1000


def find(spec: Spec, script: str, profiles: Sequence[HostProfile], real_path: RealPath) -> list[dict[str, Any]]:
    """List the container's programs that match a host AppArmor profile. ``script`` is the entrypoint script's text."""
    errors = [line for line in file_errors.last_lines(spec.get("log_path", "")) if "denied" in line.lower()]
    command = _words(" ".join(spec["process"]["args"]))[:COMMAND_WORDS_MAX]
    # A lookup in the layers is slow, so other words are skipped unless their own path matches.
    logged = _matching(spec, _words(" ".join(errors)), profiles)
    scripted = _matching(spec, _words(COMMENT.sub("", script)), profiles)
    found: dict[str, dict[str, Any]] = {}
    for words, is_certain in ((command, True), (logged, True), (scripted, False)):
        for word in words:
            real_paths = map(real_path, _paths(spec, word))
            path = next(filter(None, real_paths), "")
            if not path:
                continue
            attached = (profile for profile in profiles if profile.attaches_to(path))
            if profile := next(attached, None):
                found.setdefault(
                    path, {"path": path, "profile": profile.name, "file": profile.file, "is_certain": is_certain}
                )
    return [*found.values()]


def _words(text: str) -> list[str]:
    return [*dict.fromkeys(WORD.findall(text))][:WORDS_MAX]


def _paths(spec: Spec, word: str) -> Iterator[str]:
    process = spec["process"]
    for path in candidate_paths({**process, "args": [word]}):
        yield posixpath.normpath(posixpath.join(process["cwd"], path))


def _matching(spec: Spec, words: Sequence[str], profiles: Sequence[HostProfile]) -> list[str]:
    def is_confined(path: str) -> bool:
        return any(profile.attaches_to(path) for profile in profiles)

    return [word for word in words if any(map(is_confined, _paths(spec, word)))]
