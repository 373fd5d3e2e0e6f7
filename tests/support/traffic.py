"""Clients of a multi-host cluster: they write objects and request a service until stopped, and report the results."""

import json
import subprocess
import sys

from support.machines import Machine

WRITER = """
import asyncio, json, os, sys, time
from pathlib import Path
from knarr.control.client import errors
from knarr.ctl.client.context import Context
from knarr.protos.k8s import core_v1_pb2 as core

async def main(name, end):
    written, last, longest = [], time.monotonic(), 0.0
    async with Context(state_dir=Path(os.environ["KNARR_STATE_DIR"])).client() as client:
        print("ready", flush=True)
        while not Path(end).exists():
            key = f"{name}-{len(written)}-{time.monotonic_ns()}"
            try:
                await client.create(core.ConfigMap(metadata={"name": key, "namespace": "default"}, data={"by": name}))
            except errors.ApiError:
                continue  # the write was not acknowledged
            now = time.monotonic()
            longest, last = max(longest, now - last), now
            written.append(key)
            await asyncio.sleep(0.02)
    print(json.dumps([longest, written]))

asyncio.run(main(*sys.argv[1:]))
"""
"""Writes objects until a file exists. Prints the longest gap between acknowledged writes, and the objects' names."""

VISITOR = """
import json, socket, sys, time
from pathlib import Path
host, end = sys.argv[1:]
waits, failed = [], []
print("ready", flush=True)
while not Path(end).exists():
    began = time.monotonic()
    try:
        # A connection waits while the proxy restarts, and the kernel repeats its SYN at ever longer intervals.
        with socket.create_connection((host, 80), 40) as connection:
            connection.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
            response = b""
            while chunk := connection.recv(4096):
                response += chunk
            assert response.endswith(b"hello\\n"), response
    except (OSError, AssertionError) as err:
        failed.append(repr(err))
    waits.append(time.monotonic() - began)
    time.sleep(0.02)
print(json.dumps([len(waits), failed, max(waits)]))
"""
"""Uses a service until a file exists. Prints the number of requests, the errors, and the longest wait."""


def start_writing(machine: Machine, name: str) -> subprocess.Popen[str]:
    end = machine.state_dir / "end"
    end.unlink(missing_ok=True)
    writer = machine.start(sys.executable, "-c", WRITER, name, str(end))
    assert writer.stdout is not None and writer.stdout.readline() == "ready\n", writer.communicate()
    return writer


def stop_writing(machine: Machine, writer: subprocess.Popen[str]) -> tuple[float, list[str]]:
    """The longest time without an acknowledged write, and what was acknowledged."""
    (machine.state_dir / "end").touch()
    longest, written = json.loads(writer.communicate(timeout=60)[0])
    return longest, written


def stored(machine: Machine) -> list[str]:
    return machine.ctl("get", "configmaps", "-o", "jsonpath={.items[*].metadata.name}").split()


def start_requests(machine: Machine, address: str) -> subprocess.Popen[str]:
    visitor = machine.start(sys.executable, "-c", VISITOR, address, str(machine.state_dir / "end-of-visits"))
    assert visitor.stdout is not None and visitor.stdout.readline() == "ready\n", visitor.communicate()
    return visitor


def stop_requests(machine: Machine, visitor: subprocess.Popen[str]) -> tuple[int, list[str], float]:
    (machine.state_dir / "end-of-visits").touch()
    requests, failed, longest = json.loads(visitor.communicate(timeout=60)[0])
    return requests, failed, longest
