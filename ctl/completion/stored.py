"""Answers completion scripts that earlier versions of ctl printed, and that users may have stored.

Such a script sets ``_CTL_COMPLETE``, and gets type, word and description of each completion (the protocol of click).
"""

import os
from typing import TYPE_CHECKING

from ctl.completion.line import Offer, split, spot_of
from ctl.completion.offers import offers_of
from ctl.parsing.cli import Group

if TYPE_CHECKING:
    from ctl.completion.offers import Sections

VARIABLE = "_CTL_COMPLETE"


def answer(root: Group, sections: "Sections") -> str:
    """The completions for the command line in the environment."""
    shell, line, place = os.environ[VARIABLE].partition("_")[0], os.environ["COMP_WORDS"], os.environ["COMP_CWORD"]
    words = split(line)
    if shell != "fish":  # in fish, the line ends at the cursor
        words = [*words, ""][: int(place or 0) + 1]
    spot = spot_of(root, words[1:] or [""])
    matching = [offer for offer in offers_of(spot, sections) if offer[0].startswith((":", words[-1]))]
    return "".join(f"{_shown(shell, offer, words[-1])}\n" for offer in matching)


def _shown(shell: str, offer: Offer, typed: str) -> str:
    word, about = offer
    kind = {":files": "file", ":dirs": "dir"}.get(word, "plain")
    word = word if kind == "plain" else typed
    if shell == "zsh":
        return f"{kind}\n{word}\n{about or '_'}"
    return f"{kind},{word}\t{about}" if shell == "fish" and about else f"{kind},{word}"
