"""``ctl __complete``: the command that the shell completion scripts call.

It prints one candidate per line, followed by directives: ``:files`` and ``:dirs`` start the shell's own path
completion, and ``:nospace`` means that the word is incomplete.
"""

from knarr.ctl.client.context import Context
from knarr.ctl.completion.candidates import find_candidates
from knarr.ctl.completion.cursor import Cursor, locate_cursor, split
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.main import ROOT, SECTIONS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

    from knarr.ctl.completion.cursor import Candidate


@cli.command("__complete")
def complete(
    context: Context, shell: str = cli.argument(), line: str = cli.argument(), breaks: str = cli.argument(default="")
) -> None:
    """Print completions for ``line``, which ends at the cursor. ``breaks`` are the characters at which bash splits
    words."""
    cursor = locate_cursor(ROOT, split(line)[1:] or [""])
    cli.echo(render(find_candidates(cursor, SECTIONS), cursor, shell, breaks), nl=False)


def render(candidates: Iterable[Candidate], cursor: Cursor, shell: str, breaks: str) -> str:
    """Format the candidates that match the typed prefix for one shell."""
    descriptions = dict(candidates)
    directives = [name for name in descriptions if name.startswith(":")]
    words = [
        f"{cursor.before}{name}" for name in descriptions if name not in directives and name.startswith(cursor.word)
    ]
    if words and all(word[-1] in "/:=" for word in words):
        directives.append(":nospace")
    typed = f"{cursor.before}{cursor.word}"
    lines = []
    for word in words:
        description = descriptions[word[len(cursor.before) :]].partition("\n")[0]
        if shell == "zsh":
            escaped = word.replace("\\", "\\\\").replace(":", "\\:")
            lines.append(f"{escaped}:{description}" if description else escaped)
        elif shell == "fish":
            lines.append(f"{word}\t{description}" if description else word)
        else:
            lines.append(word[1 + max((typed.rfind(mark) for mark in breaks if mark in ":="), default=-1) :])
    return "".join(f"{line}\n" for line in (*lines, *directives))
