"""Supports the completion scripts of earlier ctl versions, which users may have saved.

These scripts use click's protocol. They set ``_CTL_COMPLETE``, and read each completion's type, text and description.
"""

import os
from typing import TYPE_CHECKING

from knarr.ctl.completion.candidates import find_candidates
from knarr.ctl.completion.cursor import Candidate, locate_cursor, split
from knarr.ctl.lib.parsing.cli import Group

if TYPE_CHECKING:
    from knarr.ctl.completion.candidates import Sections

VARIABLE = "_CTL_COMPLETE"


def complete_legacy(root: Group, sections: "Sections") -> str:
    """Return the completions for the command line in ``$COMP_WORDS``, in click's format."""
    shell = os.environ[VARIABLE].partition("_")[0]
    line = os.environ["COMP_WORDS"]
    index = os.environ["COMP_CWORD"]
    words = split(line)
    if shell != "fish":  # in fish, the line ends at the cursor
        words = [*words, ""][: int(index or 0) + 1]
    cursor = locate_cursor(root, words[1:] or [""])
    matching = [
        candidate for candidate in find_candidates(cursor, sections) if candidate[0].startswith((":", words[-1]))
    ]
    return "".join(f"{_format_candidate(shell, offer, words[-1])}\n" for offer in matching)


def _format_candidate(shell: str, candidate: Candidate, typed: str) -> str:
    word, description = candidate
    kind = {":files": "file", ":dirs": "dir"}.get(word, "plain")
    word = word if kind == "plain" else typed
    if shell == "zsh":
        return f"{kind}\n{word}\n{description or '_'}"
    return f"{kind},{word}\t{description}" if shell == "fish" and description else f"{kind},{word}"
