"""Reads and writes up.json, the cluster's settings file. The format must stay compatible with other releases."""

import json
import re
import shlex
from dataclasses import asdict, fields, replace
from urllib.parse import quote, unquote

from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import read_location
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.upgrade_notes import mark_current
from knarr.storage.files import replace_file

UPSTREAM_NODE_NAME = "kubernetes_node_name"
"""The key under which knarr 0.8 and earlier stored ``node_name`` for a cluster created with ``--kubernetes``."""


def read_settings(layout: Layout) -> Settings:
    """The stored settings of a cluster. Raises LocalClusterError if it was never up, or the file is damaged.

    Settings that only a later version knows are ignored.
    """
    try:
        saved = dict(json.loads(layout.settings.read_text()))
        if UPSTREAM_NODE_NAME in saved:
            saved["node_name"] = saved[UPSTREAM_NODE_NAME]
        settings = Settings(**{field.name: saved[field.name] for field in fields(Settings) if field.name in saved})
        return _follow_move(layout, settings)
    except FileNotFoundError:
        raise LocalClusterError(f"no cluster was ever up in {layout.state_dir}: start one with 'ctl up'") from None
    except (ValueError, TypeError) as err:
        raise LocalClusterError(
            f"{layout.settings} is damaged ({err}): correct it by hand. If the cluster has no other hosts, you can "
            "also remove it, and run 'ctl up' with the flags that created the cluster"
        ) from err


def _follow_move(layout: Layout, settings: Settings) -> Settings:
    """Translate the paths in the settings if the state directory has just moved."""
    has_paths = settings.kubernetes_dir or "mount=" in settings.node_specs
    if not has_paths or not (location := read_location(layout)).is_outdated:
        return settings
    moved = location.moved_paths

    def translate_flags(text: str) -> str:
        flags = (word.partition("=") for word in shlex.split(text))
        return shlex.join(name + equals + moved.translate(value) for name, equals, value in flags)

    def translate_mount(source: re.Match[str]) -> str:
        path = unquote(source[0], errors="surrogateescape")
        return quote(moved.translate(path), errors="surrogateescape")

    return replace(
        settings,
        node_specs=re.sub("(?<=mount=)/[^:]*", translate_mount, settings.node_specs),
        kubernetes_dir=moved.translate(settings.kubernetes_dir),
        apiserver_args=translate_flags(settings.apiserver_args),
        controller_manager_args=translate_flags(settings.controller_manager_args),
        scheduler_args=translate_flags(settings.scheduler_args),
    )


def write_settings(layout: Layout, settings: Settings) -> None:
    """Store ``settings``. The file is replaced atomically, so a crash leaves the old or the new one."""
    defaults = {field.name: field.default for field in fields(Settings)}
    non_default = {name: value for name, value in asdict(settings).items() if value != defaults[name]}
    if not layout.settings.exists():
        mark_current(layout)
    replace_file(layout.settings, json.dumps(non_default, indent=2) + "\n", durable=True)
