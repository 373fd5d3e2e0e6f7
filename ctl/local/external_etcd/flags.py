"""The flags that specify an external etcd cluster and its TLS files."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import ETCD, ETCD_CA, Layout
from knarr.ctl.local.state.pki import create_self_signed, write_private
from knarr.ctl.local.state.setting_fields import flag
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.storage.user_files import read_file


@dataclass(frozen=True)
class Files:
    """The TLS files for an external etcd, as given on the command line."""

    ca: Path | None = None
    certificate: Path | None = None
    key: Path | None = None

    def __bool__(self) -> bool:
        return any((self.ca, self.certificate, self.key))


NO_FILES = Files()


options = cli.options(
    flag("store"),
    cli.option("--store-ca", type=cli.PATH, metavar="FILE", help="CA that signed etcd's certificates."),
    cli.option("--store-certificate", type=cli.PATH, metavar="FILE", help="Client certificate, if etcd requires one."),
    cli.option("--store-key", type=cli.PATH, metavar="FILE", help="Key of --store-certificate."),
    flag("store_prefix"),
)
"""The command-line options that configure an external etcd."""


def pop_tls_files(flags: dict[str, Any]) -> Files:
    """Remove the etcd TLS file options from ``flags``, and return them."""
    return Files(flags.pop("store_ca"), flags.pop("store_certificate"), flags.pop("store_key"))


def check_choice(layout: Layout, endpoints: str | None) -> None:
    """Raise LocalClusterError if ``endpoints`` selects etcd for a cluster that has another store."""
    if not endpoints or not layout.settings.exists() or (before := read_settings(layout)).store:
        return
    if before.joined:
        raise LocalClusterError(
            f"this host is a node of the cluster of {before.joined}, whose control planes have the store"
        )
    if (layout.state_dir / "store").exists():
        raise LocalClusterError(
            "this cluster keeps its objects in the built-in store. To move them to etcd, run 'ctl backup create FILE', "
            f"then 'ctl down --purge', which also removes images and volumes, then 'ctl backup restore FILE "
            f"--store-endpoints {endpoints}' with the other --store flags, and 'ctl up'"
        )


def check_reachable(urls: str) -> None:
    """Raise LocalClusterError if other hosts cannot use these URLs of etcd."""
    for url in urls.split(","):
        host = urlsplit(url).hostname or ""
        if host == "localhost" or host.startswith("127.") or host == "::1":
            raise LocalClusterError(
                f"other hosts cannot reach etcd at {url}: run 'ctl down', and 'ctl up --store-endpoints' with "
                "addresses that they can reach"
            )


def install_tls_files(directory: Path, settings: Settings, files: Files) -> None:
    """Copy the files that are given to the directory of the cluster's keys. Raises LocalClusterError."""
    is_encrypted = settings.store.startswith("https:")
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if files and not is_encrypted:
        raise LocalClusterError("--store-ca, --store-certificate and --store-key are for URLs with https://")
    if bool(files.certificate) != bool(files.key):
        raise LocalClusterError("--store-certificate and --store-key must be specified together")
    if is_encrypted and not files.ca and not (directory / f"{ETCD_CA}.crt").exists():
        raise LocalClusterError(
            "etcd with https:// needs --store-ca, the file with the CA that signed its certificates"
        )
    names = {f"{ETCD_CA}.crt": files.ca, f"{ETCD}.crt": files.certificate, f"{ETCD}.key": files.key}
    for name, file in names.items():
        if file is not None:
            try:
                write_private(directory / name, read_file(file))
            except OSError as err:
                raise LocalClusterError(f"cannot read {file}: {err.strerror or err}") from err
    if is_encrypted and not (directory / f"{ETCD}.crt").exists():
        create_self_signed(directory, ETCD)  # a placeholder: it is not sent unless etcd requests a client certificate
