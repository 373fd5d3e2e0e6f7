"""The ``ctl cri config`` and ``ctl cri completion`` commands, which work without a runtime."""

from pathlib import Path

from knarr.ctl.client.completion import completion
from knarr.ctl.client.context import Context
from knarr.ctl.crictl.group import cri, file_of
from knarr.ctl.crictl.settings import KEYS, Settings, read, write
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.parser import HelpRequested
from knarr.ctl.lib.printing import formatting


@cli.command("config")
def config(
    context: Context,
    key: str = cli.argument(default="", metavar="[KEY"),
    value: str = cli.argument(default="", metavar="VALUE]"),
    key_to_get: str = cli.option("--get", default="", metavar="KEY", help="Print one setting."),
    pairs: tuple[str, ...] = cli.option("--set", multiple=True, metavar="KEY=VALUE,...", help="Change settings."),
    every: bool = cli.option("--list", help="Print all settings."),
) -> None:
    """Get, set and list crictl's settings, in the file of --config."""
    path = file_of(context)
    settings = _read_or_create(path)
    if key_to_get:
        cli.echo(_get(settings, key_to_get))
    elif pairs:
        write(path, _apply_pairs(settings, pairs))
    elif every:
        cli.echo(formatting.table([["KEY", "VALUE"], *map(list, settings.rows().items())]), nl=False)
    elif key:
        write(path, settings.set(key, value))
    else:
        raise HelpRequested("cri", "config")


def _read_or_create(path: Path) -> Settings:
    try:
        return read(path)
    except FileNotFoundError:
        write(path, Settings())
        return Settings()


def _get(settings: Settings, key: str) -> str:
    if key not in KEYS:
        raise CtlError(f"no configuration option named {key}: valid options are {', '.join(KEYS)}")
    return settings.rows()[key]


def _apply_pairs(settings: Settings, pairs: tuple[str, ...]) -> Settings:
    for pair in (word for words in pairs for word in words.split(",")):
        key, equals, value = pair.partition("=")
        if not equals or "=" in value:
            raise CtlError(f"incorrectly specified option: {pair}: expected key=value")
        settings = settings.set(key, value)
    return settings


cri.commands |= {"config": config, "completion": completion}
