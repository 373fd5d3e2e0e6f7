"""Finds completion candidates: commands, options and their values."""

from knarr.ctl.completion.cursor import Cursor, load
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.completion import values

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from knarr.ctl.completion.cursor import Candidate

    Sections = Mapping[str, Mapping[str, tuple[str, str]]]


def find_candidates(cursor: Cursor, sections: Sections) -> Iterator[Candidate]:
    """Yield the completion candidates at ``cursor``, each with its description."""
    summaries = {name: text for section in sections.values() for name, (_, text) in section.items()}
    if cursor.option is None and cursor.word.startswith("-") and not cursor.only_arguments:
        yield from flags(cursor)
    elif cursor.option is None and isinstance(cursor.command, cli.Group):
        for name in cursor.command.commands:
            if not name.startswith("_"):
                yield name, summaries.get(name, "") if not cursor.path else _summary(cursor.command.commands[name])
    else:
        try:
            yield from values.value_candidates(cursor)
        except Exception:  # do not disturb the user's prompt with errors; offer nothing
            return


def _summary(command: object) -> str:
    """The first line of the help text of a loaded command."""
    text = getattr(command, "text", None) or getattr(command, "help", None) or ""
    return str(text).strip().partition("\n")[0]


def flags(cursor: Cursor) -> Iterator[Candidate]:
    """Yield the command's options and then the global options. Short names are used only if there is no long name."""
    load(cursor)
    for option in reversed(cursor.parameters):
        if option.kind != "option" or option.attributes.get("hidden"):
            continue
        names = [alias for names in option.names for alias in names.split("/") if alias.startswith("-")]
        for name in [alias for alias in names if alias.startswith("--")] or names:
            yield name, str(option.attributes.get("help") or "")
    yield "--help", "Show help."
