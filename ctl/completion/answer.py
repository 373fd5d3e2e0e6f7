"""``ctl __complete``: answers the shells' completion scripts.

It prints a word per line, and at the end instructions: ``:files`` and ``:dirs`` start the shell's own completion of
paths, ``:nospace`` means that the word is incomplete.
"""

from __future__ import annotations

from ctl.completion.line import Spot, split, spot_of
from ctl.completion.offers import offers_of
from ctl.connecting.context import Context
from ctl.parsing import cli

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

    from ctl.completion.line import Offer


@cli.command("__complete")
@cli.argument("shell")
@cli.argument("line")
@cli.argument("breaks", default="")
def complete(context: Context, shell: str, line: str, breaks: str) -> None:
    """Print completions for ``line``, which ends at the cursor. ``breaks`` are the characters at which bash splits
    words."""
    from ctl.main import ROOT, SECTIONS

    spot = spot_of(ROOT, split(line)[1:] or [""])
    cli.echo(render(offers_of(spot, SECTIONS), spot, shell, breaks), nl=False)


def render(offers: Iterable[Offer], spot: Spot, shell: str, breaks: str) -> str:
    """The answer in the format of one shell, with only the words that continue the typed one. Pure."""
    descriptions = dict(offers)
    ways = [name for name in descriptions if name.startswith(":")]
    words = [f"{spot.before}{name}" for name in descriptions if name not in ways and name.startswith(spot.word)]
    if words and all(word[-1] in "/:=" for word in words):
        ways.append(":nospace")
    typed = f"{spot.before}{spot.word}"
    lines = []
    for word in words:
        about = descriptions[word[len(spot.before) :]].partition("\n")[0]
        if shell == "zsh":
            escaped = word.replace("\\", "\\\\").replace(":", "\\:")
            lines.append(f"{escaped}:{about}" if about else escaped)
        elif shell == "fish":
            lines.append(f"{word}\t{about}" if about else word)
        else:
            lines.append(word[1 + max((typed.rfind(mark) for mark in breaks if mark in ":="), default=-1) :])
    return "".join(f"{line}\n" for line in (*lines, *ways))
