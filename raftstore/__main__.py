"""The ``python -m knarr.raftstore`` command, which runs one store member and accepts etcd's flags."""

import argparse
import gc
import os
import sys
from pathlib import Path
from typing import Any

from knarr.formats.units import duration_s
from knarr.raftstore import limits
from knarr.raftstore.config import Config, split_urls
from knarr.raftstore.server.serve import serve
from knarr.rpc.serving import TLS, add_flags, configure_logging, run


def parser() -> argparse.ArgumentParser:
    """Create the command-line parser."""
    flags = argparse.ArgumentParser(
        prog="python -m knarr.raftstore",
        description="An etcd-compatible store: serves the etcd v3 API from a fsynced log and LMDB.",
    )
    add = flags.add_argument
    add("--name", default="default", help="this member's name in --initial-cluster")
    add("--data-dir", type=Path, help="directory of the log and the database (default: NAME.knarr)")
    add(
        "--listen-client-urls",
        default="http://127.0.0.1:2379",
        help="comma-separated URLs to serve clients on; https needs the certificate flags, http is plaintext",
    )
    add("--advertise-client-urls", default="", help="URLs to publish to clients (default: the listen URLs)")
    add(
        "--listen-peer-urls",
        default="http://127.0.0.1:2380",
        help="URLs to serve other members on; https needs the peer certificate flags",
    )
    add(
        "--initial-advertise-peer-urls",
        default="",
        help="peer URLs at which other members reach this one (default: the listen peer URLs)",
    )
    add(
        "--initial-cluster",
        default="",
        help="NAME=PEER_URL of every initial member, comma-separated (default: only this one)",
    )
    add(
        "--initial-cluster-state",
        choices=["new", "existing"],
        default="new",
        help="'existing' to join a running cluster",
    )
    add("--initial-cluster-token", default="etcd-cluster", help="distinguishes clusters with the same URLs")
    add("--heartbeat-interval", type=int, default=100, metavar="MS", help="time between a leader's heartbeats")
    add(
        "--election-timeout",
        type=int,
        default=1000,
        metavar="MS",
        help="time without a leader before an election; the shortest lease is one and a half times as long",
    )
    add(
        "--quota-backend-bytes",
        type=int,
        default=0,
        metavar="BYTES",
        help="database size above which writes are refused (default: 2 GiB)",
    )
    add("--max-request-bytes", type=int, default=limits.REQUEST_BYTES_MAX, metavar="BYTES", help="maximum write size")
    add("--max-txn-ops", type=int, default=limits.TXN_OPS_MAX, metavar="N", help="maximum operations per transaction")
    add(
        "--snapshot-count",
        type=int,
        default=100_000,
        metavar="N",
        help="accepted for compatibility with etcd, without effect: every checkpoint of the database trims the log",
    )
    add(
        "--watch-progress-notify-interval",
        "--experimental-watch-progress-notify-interval",
        type=_progress_interval_s,
        default=limits.PROGRESS_INTERVAL_S,
        metavar="DURATION",
        help="how often watchers without events get a progress notification, such as 10m or 5s",
    )
    add(
        "--listen-metrics-urls",
        default="",
        help="http URLs to serve /metrics, /health, /livez, /readyz and /version on (default: none)",
    )
    add(
        "--auto-compaction-mode",
        default="periodic",
        metavar="MODE",
        help="'periodic' keeps the history of the retention time, 'revision' a number of revisions",
    )
    add(
        "--auto-compaction-retention",
        default="0",
        metavar="SPEC",
        help="periodic: hours, or a duration such as 5m; revision: a number of revisions; 0 keeps everything",
    )
    add(
        "--auth-token",
        default="simple",
        metavar="SPEC",
        help="kind of login tokens: 'simple', or 'jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m'",
    )
    add(
        "--auth-token-ttl", type=int, default=300, metavar="S", help="time without use after which simple tokens expire"
    )
    add("--cert-file", type=Path, help="this server's certificate for clients, PEM")
    add("--key-file", type=Path, help="private key of --cert-file, PEM")
    add("--trusted-ca-file", type=Path, help="accept only clients with a certificate that this CA signed, PEM")
    add(
        "--client-cert-auth",
        **_switch(),
        help="use the common name in a client's certificate as its user name (default: false)",
    )
    add("--peer-cert-file", type=Path, help="this member's certificate for other members, PEM")
    add("--peer-key-file", type=Path, help="private key of --peer-cert-file, PEM")
    add("--peer-trusted-ca-file", type=Path, help="the CA of the members' certificates: no others are accepted")
    add(
        "--peer-client-cert-auth",
        **_switch(),
        help="accepted for compatibility with etcd, without effect: members always authenticate each other",
    )
    add(
        "--experimental-corrupt-check-time",
        "--corrupt-check-time",
        type=_progress_interval_s,
        default=limits.HASH_COMPARE_INTERVAL_S,
        metavar="DURATION",
        help="how often the leader compares the hash of its data with the other members' hashes",
    )
    add(
        "--experimental-initial-corrupt-check",
        **_switch(),
        help="compare the data with the other members' before serving, and stop if it differs (default: false)",
    )
    add(
        "--strict-reconfig-check",
        **_switch(True),
        help="reject membership changes that would cause quorum loss (default: true)",
    )
    add(
        "--lease-reads",
        **_switch(),
        help="the leader serves reads without a quorum check, for half an election timeout after the last one: "
        "faster, but reads can be stale if a clock runs at the wrong speed; set it on all members or on none "
        "(default: false)",
    )
    add(
        "--unsafe-no-fsync",
        **_switch(),
        help="do not wait for the disk, for tests: a crash of the host can destroy all data (default: false)",
    )
    add_flags(flags)
    return flags


def from_environment(flags: argparse.ArgumentParser) -> list[str]:
    """Flags from environment variables, as in etcd: ``ETCD_DATA_DIR`` sets ``--data-dir``, and so on.

    The caller puts them before the command line's flags, which therefore take precedence.
    """
    options = [option for action in flags._actions if action.nargs != 0 for option in action.option_strings]
    names = {"ETCD_" + option.removeprefix("--").replace("-", "_").upper(): option for option in options}
    return [f"{option}={os.environ[name]}" for name, option in names.items() if os.environ.get(name)]


def config_from(flags: argparse.Namespace) -> Config:
    """Convert the parsed flags to a Config. Raises ValueError."""
    return Config(
        data_dir=flags.data_dir or Path(f"{flags.name}.knarr"),
        name=flags.name,
        listen_client_urls=split_urls(flags.listen_client_urls),
        advertise_client_urls=split_urls(flags.advertise_client_urls),
        initial_advertise_peer_urls=split_urls(flags.initial_advertise_peer_urls or flags.listen_peer_urls),
        listen_peer_urls=split_urls(flags.listen_peer_urls),
        initial_cluster=flags.initial_cluster,
        initial_cluster_state=flags.initial_cluster_state,
        initial_cluster_token=flags.initial_cluster_token,
        heartbeat_interval_ms=flags.heartbeat_interval,
        election_timeout_ms=flags.election_timeout,
        quota_backend_bytes=flags.quota_backend_bytes or limits.QUOTA_BYTES_DEFAULT,
        max_request_bytes=flags.max_request_bytes,
        max_txn_ops=flags.max_txn_ops,
        watch_progress_notify_interval_s=flags.watch_progress_notify_interval,
        tls=_tls("", flags.cert_file, flags.key_file, flags.trusted_ca_file, ca_needed=flags.client_cert_auth),
        client_cert_auth=flags.client_cert_auth,
        peer_tls=_tls("peer-", flags.peer_cert_file, flags.peer_key_file, flags.peer_trusted_ca_file, ca_needed=True),
        compare_interval_s=flags.experimental_corrupt_check_time,
        initial_corrupt_check=flags.experimental_initial_corrupt_check,
        strict_reconfig_check=flags.strict_reconfig_check,
        lease_reads=flags.lease_reads,
        unsafe_no_fsync=flags.unsafe_no_fsync,
        listen_metrics_urls=split_urls(flags.listen_metrics_urls),
        auto_compaction_mode=flags.auto_compaction_mode,
        auto_compaction_retention=flags.auto_compaction_retention,
        auth_token=flags.auth_token,
        auth_token_ttl_s=flags.auth_token_ttl,
    )


def _tls(prefix: str, cert: Path | None, key: Path | None, ca: Path | None, ca_needed: bool) -> TLS | None:
    if cert is None and key is None and ca is None:
        return None
    if cert is None or key is None or (ca is None and ca_needed):
        raise ValueError(f"--{prefix}cert-file, --{prefix}key-file and --{prefix}trusted-ca-file must be set together")
    return TLS(cert, key, ca or cert, mutual=ca is not None)


def _bool(text: str) -> bool:
    if text.lower() in ("1", "t", "true"):
        return True
    if text.lower() in ("0", "f", "false"):
        return False
    raise argparse.ArgumentTypeError(f'invalid boolean value "{text}": use true or false')


def _switch(default: bool = False) -> dict[str, Any]:
    """Return the argparse options for a Go-style boolean flag, whose value is optional."""
    return {"type": _bool, "nargs": "?", "const": True, "default": default, "metavar": "BOOL"}


def _progress_interval_s(text: str) -> float:
    return max(duration_s(text), 0.1)


def main() -> None:
    """Run until SIGTERM."""
    arg_parser = parser()
    flags = arg_parser.parse_args([*from_environment(arg_parser), *sys.argv[1:]])
    configure_logging("raftstore", flags.log_format, flags.log_level)
    # With the default of 5 ms the log thread could wait that long for the interpreter lock after every fdatasync.
    sys.setswitchinterval(0.0005)
    # The process creates few reference cycles, and a full collection with 100,000 keys blocks all requests for 20 ms.
    gc.freeze()
    gc.set_threshold(50_000, 20, 50)
    try:
        config = config_from(flags)
        config.check()
    except ValueError as err:
        sys.exit(f"error: {err}")
    run(serve(config))


if __name__ == "__main__":
    main()
