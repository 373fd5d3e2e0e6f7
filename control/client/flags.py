"""Command line flags for the address of the apiserver and the credentials of a component."""

import argparse
from pathlib import Path

from knarr.control.client.client import Client
from knarr.control.client.config import Target, read_target
from knarr.rpc.serving import TLS


def add_client_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags for connecting to the API server, such as ``--server``, the TLS files and ``--kubeconfig``."""
    add = parser.add_argument
    add(
        "--server",
        default="127.0.0.1:7443",
        metavar="ADDR,...",
        help="address of the API server (default %(default)s), or a comma-separated list for failover",
    )
    add("--client-certificate", type=Path, metavar="FILE", help="client certificate for the API server")
    add("--client-key", type=Path, metavar="FILE", help="key of --client-certificate")
    add("--certificate-authority", type=Path, metavar="FILE", help="CA of the API server's certificate")
    add(
        "--apiservers-file",
        type=Path,
        metavar="FILE",
        help="file with additional API server addresses, one per line; a kubelet with this flag keeps it up to date",
    )
    add("--kubeconfig", type=Path, metavar="FILE", help="use the API server of this config's current context instead")


def client_of(args: argparse.Namespace, field_manager: str) -> Client:
    """Create an API client from the command-line flags. Exit with an error message if they are invalid."""
    if args.kubeconfig is None:
        return Client(args.server, client_tls(args), field_manager=field_manager, more_servers=args.apiservers_file)
    target = _target(args)
    return Client(target.server, target.tls, field_manager=field_manager, login=target.login, act_as=target.act_as)


def _target(args: argparse.Namespace) -> Target:
    """Read the ``--kubeconfig`` file. The result is cached in ``args``, because the file may be a pipe."""
    if "kubeconfig_target" not in args:
        try:
            args.kubeconfig_target = read_target(args.kubeconfig)
        except (ValueError, OSError) as err:
            raise SystemExit(f"error: --kubeconfig: {err}") from err
    target: Target = args.kubeconfig_target
    return target


def client_tls(args: argparse.Namespace) -> TLS | None:
    """Return the TLS files from the flags or the kubeconfig.

    Return None if no files are configured, or if the kubeconfig uses other credentials. Exit with an error message if
    only some of the TLS flags are given.
    """
    if args.kubeconfig is not None:
        target = _target(args)
        login = target.login
        if login is None:
            return target.tls
        return TLS(login.cert, login.key, login.ca) if login.cert and login.key and login.ca else None
    files = (args.client_certificate, args.client_key, args.certificate_authority)
    if not any(files):
        return None
    if not all(files):
        raise SystemExit("error: --client-certificate, --client-key and --certificate-authority are needed together")
    return TLS(*files)
