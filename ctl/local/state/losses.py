"""Warns about missing keys or store data, which the next start would otherwise silently recreate."""

from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import STORE_CA, Layout
from knarr.ctl.local.state.pki import has_authority, has_key
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings


def _lost_keys(layout: Layout, settings: Settings) -> dict[str, str]:
    """Map each missing or damaged key file to the consequence of regenerating it. Raises OSError."""
    lost = {}
    if not has_authority(layout.pki, "ca"):
        lost["ca.key or ca.crt"] = "existing kubeconfig files and other hosts no longer reach the cluster"
    # The store of an older version had no CA of its own.
    if any(layout.pki.glob("store-*.crt")) and not settings.store and not has_authority(layout.pki, STORE_CA):
        lost[f"{STORE_CA}.key or {STORE_CA}.crt"] = "other control planes no longer reach the store"
    if settings.tokens and not has_key(layout.signing_key):
        lost[layout.signing_key.name] = "existing tokens of service accounts are rejected"
    if settings.encrypt is not None and not layout.encryption.exists():
        lost[layout.encryption.name] = "secrets that were encrypted cannot be read"
    return lost


def check_backup_keys(layout: Layout, settings: Settings, source: str) -> None:
    """Check the keys before a backup or after a restore. ``source`` describes their location in messages.

    A missing cluster CA raises LocalClusterError. Other missing keys cause only a warning.
    """
    if not has_authority(layout.pki, "ca"):
        raise LocalClusterError(f"ca.key or ca.crt is missing or damaged in {source}: use those of an earlier backup")
    for name, effect in _lost_keys(layout, settings).items():
        cli.echo(f"warning: {name} is missing or damaged in {source}: after a restore, {effect}", err=True)


def loss_warnings(layout: Layout) -> list[str]:
    """Return a warning for each lost key or store that the next start will recreate.

    Raises LocalClusterError, OSError.
    """
    if not (layout.config.exists() and layout.settings.exists()) or (settings := read_settings(layout)).joined:
        return []
    problems = [
        f"{layout.pki}/{name} is missing or damaged, and is replaced: {effect}"
        for name, effect in _lost_keys(layout, settings).items()
    ]
    if not settings.store and not any((store := layout.state_dir / "store").glob("*")):
        problems.append(f"{store} is missing or empty: this host starts without the cluster's objects")
    return [f"warning: {problem}. A backup has the original; see {layout.backups}" for problem in problems]
