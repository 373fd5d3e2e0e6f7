"""Finds completions: commands, options, and what they take."""

from __future__ import annotations

from ctl.completion.line import Spot, load
from ctl.parsing import cli

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from ctl.completion.line import Offer

    Sections = Mapping[str, Mapping[str, tuple[str, str]]]


def offers_of(spot: Spot, sections: Sections) -> Iterator[Offer]:
    """Find the words that may stand at ``spot``, each with its description."""
    from ctl.completion import values

    abouts = {name: text for each in sections.values() for name, (_, text) in each.items()}
    if spot.option is None and spot.word.startswith("-") and not spot.only_arguments:
        yield from flags(spot)
    elif spot.option is None and isinstance(spot.command, cli.Group):
        for name in spot.command.commands:
            if not name.startswith("_"):
                yield name, abouts.get(name, "") if not spot.path else _about(spot.command.commands[name])
    else:
        try:
            yield from values.offers(spot)
        except Exception:  # do not disturb the user's prompt with errors; offer nothing
            return


def _about(command: object) -> str:
    """The first line of the help text of a loaded command."""
    text = getattr(command, "text", None) or getattr(command, "help", None) or ""
    return str(text).strip().partition("\n")[0]


def flags(spot: Spot) -> Iterator[Offer]:
    """The long names of options, the command's own before the global ones. An option without a long name has its short
    one."""
    load(spot)
    for option in reversed(spot.parameters):
        if option.kind != "option" or option.attributes.get("hidden"):
            continue
        names = [each for names in option.names for each in names.split("/") if each.startswith("-")]
        for name in [each for each in names if each.startswith("--")] or names:
            yield name, str(option.attributes.get("help") or "")
    yield "--help", "Show help."
