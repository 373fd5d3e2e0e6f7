"""A node port of a rootless cluster delivers a burst of datagrams from separate sockets. ``-s`` shows the counts."""

import sys
from pathlib import Path

import pytest
from support.rootless_host import Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]

ECHO = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
server.bind(("", 8000))
while True:
    server.sendto(*server.recvfrom(9))
"""
BURST = """
import resource, select, socket, sys
port, count, patience_s = map(int, sys.argv[1:])
resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
clients = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(count)]
waiting = select.epoll()
for client in clients:
    waiting.register(client, select.EPOLLIN | select.EPOLLONESHOT)
    client.sendto(b"?", ("127.0.0.1", port))
responses = 0
while responses < count and (ready := waiting.poll(patience_s)):
    responses += len(ready)
print(responses)
"""


def test_no_datagram_of_a_burst_is_lost() -> None:
    count = min(1500, int(Path("/proc/sys/net/core/rmem_max").read_text()) // 1024)
    with Computer() as computer:
        try:
            computer.ctl("up")
            computer.ctl("image", "from-host", "python3", "--tag", "python:host")
            command = ("--command", "--", "python3", "-c", ECHO)
            computer.ctl("run", "echo", "--image=python:host", "--restart=Never", *command)
            computer.ctl("expose", "pod", "echo", "--type=NodePort", "--protocol=UDP", "--port=8000")
            port = computer.ctl("get", "service", "echo", "-o", "jsonpath={.spec.ports[0].nodePort}")

            def burst(size: int, patience_s: int) -> int:
                return int(computer.run(sys.executable, "-c", BURST, port, str(size), str(patience_s)).stdout)

            until(lambda: burst(1, 1), "the first response")
            responses = [burst(count, 5) for _ in range(3)]
        finally:
            computer.ctl("down", "--purge")
    print(f"responses to bursts of {count} datagrams: {responses}")
    assert responses == [count] * 3
