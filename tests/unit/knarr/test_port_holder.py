"""Finding and naming the process that holds a port."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from support.reservations import free_port
from support.waiting import until

from knarr.linux.port_holder import find_holder


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_the_holder_is_found_by_protocol_address_and_port(kind: socket.SocketKind) -> None:
    protocol = socket.IPPROTO_TCP if kind == socket.SOCK_STREAM else socket.IPPROTO_UDP
    with socket.socket(socket.AF_INET, kind) as server:
        server.bind(("127.0.0.9", 0))
        if kind == socket.SOCK_STREAM:
            server.listen()
        port = server.getsockname()[1]
        holder = find_holder(protocol, "127.0.0.9", port)
        assert holder is not None and holder.name.endswith(f"(pid {os.getpid()})")
        assert find_holder(protocol, "0.0.0.0", port) is not None
        assert find_holder(protocol, "127.0.0.10", port) is None


def test_the_registry_is_named_with_the_flag_that_moves_it(tmp_path: Path) -> None:
    port = free_port()
    command = [sys.executable, "-m", "knarr.cri_runtime.registry", f"--root={tmp_path}", f"--listen=127.0.0.1:{port}"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as registry:
        try:
            holder = until(lambda: find_holder(socket.IPPROTO_TCP, "127.0.0.1", port))
        finally:
            registry.kill()
    assert holder.name == f"the cluster's registry (pid {registry.pid})" and "--port-offset" in holder.remedy
