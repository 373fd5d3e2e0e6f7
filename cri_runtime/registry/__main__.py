"""``python -m knarr.cri_runtime.registry``: the OCI registry."""

import argparse
from pathlib import Path

from knarr.cri_runtime.images.client.hosts import load_registries
from knarr.cri_runtime.registry.app import PUSHES
from knarr.cri_runtime.registry.garbage_collection import Policy
from knarr.cri_runtime.registry.serve import Options, serve
from knarr.processes import proxy_variables
from knarr.processes.process import add_flags, configure_logging, run
from knarr.storage import full_disk


def main() -> None:
    """Parse the flags and serve until SIGTERM."""
    parser = argparse.ArgumentParser(
        prog="python -m knarr.cri_runtime.registry",
        description="An OCI distribution-spec 1.1 registry. SIGUSR1 collects garbage.",
    )
    parser.add_argument(
        "--root",
        type=Path,
        required=True,
        metavar="DIR",
        help="directory for blobs and repositories; created if missing",
    )
    parser.add_argument(
        "--listen",
        default="127.0.0.1:5000",
        metavar="ADDR",
        help="host:port to serve on (default 127.0.0.1:5000); port 0 picks a free one",
    )
    _add_options(parser)
    add_flags(parser)
    parser.add_argument("--proxy-file", type=Path, metavar="FILE", help="a file with the current proxy variables")
    flags = parser.parse_args()
    proxy_variables.follow(flags.proxy_file)
    configure_logging("registry", flags.log_format, flags.log_level)
    try:
        options = _options(flags)
    except OSError as err:
        parser.error(str(err))
    full_disk.set_data_directory(flags.root)
    run(serve(flags.root, flags.listen, options))


def _add_options(parser: argparse.ArgumentParser) -> None:
    """Add the flags for TLS, access control, mirroring and garbage collection."""
    add = parser.add_argument
    add("--tls-cert-file", type=Path, metavar="FILE", help="serve TLS with this certificate (PEM, with its chain)")
    add("--tls-private-key-file", type=Path, metavar="FILE", help="private key of the certificate")
    add("--users", type=Path, metavar="FILE", help="users who may log in, in htpasswd -B format; default: no login")
    add("--pushes", choices=PUSHES, default="everybody", help="who may push; root includes the registry's own user")
    add(
        "--pulls",
        choices=("owner", "everybody"),
        default="owner",
        help="who may pull on loopback if pushes are restricted; for root, owner includes the group docker",
    )
    add(
        "--borrowed-port",
        type=int,
        default=0,
        metavar="PORT",
        help="a port of 127.0.0.1 that is redirected here; once a program binds it, its clients are relayed to that",
    )
    add("--mirror", default="", metavar="URL", help="act as a cache of this registry")
    add(
        "--registries",
        type=Path,
        metavar="FILE",
        help="TOML file with credentials and CA for the mirrored registry, in the runtime's format",
    )
    add(
        "--gc-interval",
        type=float,
        default=3600.0,
        metavar="SECONDS",
        help="time between garbage collections (default 3600; 0: only on SIGUSR1)",
    )
    add(
        "--gc-grace",
        type=float,
        default=3600.0,
        metavar="SECONDS",
        help="minimum age of unreferenced blobs before they are removed (default 3600)",
    )
    add("--gc-untagged", action="store_true", help="also remove untagged manifests")


def _options(flags: argparse.Namespace) -> Options:
    """Convert the flags to options. Raises OSError for inconsistent flags, and RegistriesFileError."""
    if (flags.tls_cert_file is None) != (flags.tls_private_key_file is None):
        raise OSError("--tls-cert-file and --tls-private-key-file must be used together")
    if flags.borrowed_port and flags.tls_cert_file:
        raise OSError("--borrowed-port cannot be used with --tls-cert-file")
    if flags.mirror and not flags.mirror.startswith(("http://", "https://")):
        raise OSError(f"--mirror {flags.mirror}: the URL must begin with http:// or https://")
    return Options(
        flags.tls_cert_file,
        flags.tls_private_key_file,
        flags.users,
        flags.mirror,
        load_registries(flags.registries),
        Policy(flags.gc_interval, flags.gc_grace, flags.gc_untagged),
        flags.pushes,
        flags.borrowed_port,
        flags.pulls == "everybody",
    )


if __name__ == "__main__":
    main()
