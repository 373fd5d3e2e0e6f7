"""The command line of a store with one member, for the tests of the components that use one."""

import sys
from pathlib import Path


def store_command(data: Path, client_port: int, peer_port: int, kind: str = "raftstore") -> list[str]:
    """``kind`` is ``raftstore`` or ``etcd``, which have the same flags. It elects itself quickly."""
    client = f"http://127.0.0.1:{client_port}"
    peer = f"http://127.0.0.1:{peer_port}"
    return [
        *(["etcd"] if kind == "etcd" else [sys.executable, "-m", "knarr.raftstore"]),
        *("--name=default", f"--data-dir={data}", f"--initial-cluster=default={peer}"),
        *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        *("--heartbeat-interval=10", "--election-timeout=60"),
    ]
