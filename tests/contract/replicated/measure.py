# ruff: noqa: ASYNC230, PTH100, PTH123, RUF005, UP031 (it has to run on Python 3.7)
"""Benchmarks raftos and ``raftstore/replicated`` with one program: ``PYTHON measure.py raftos|raftstore.replicated``.

Runs three nodes, each a process of the current interpreter. Prints writes per second with one writer and with sixteen,
how many of sixteen concurrent writes got a response, and the acknowledged writes lost after SIGKILL of all nodes and a
restart. Runs on Python 3.7, the newest that raftos supports, and later.
"""

import asyncio
import importlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time

SECONDS = 5.0
SCRIPT = os.path.abspath(__file__)  # relative on Python 3.7, and main changes the directory


async def node(module, port, ports, phase):
    raftos = importlib.import_module(module)
    raftos.configure({"log_path": "./", "serializer": importlib.import_module(module + ".serializers").JSONSerializer})
    me = "127.0.0.1:" + port
    await raftos.register(me, cluster=["127.0.0.1:" + other for other in ports if other != port])
    await raftos.wait_until_leader(me)
    if phase == "read":
        await raftos.Replicated(name="after").set(0)  # this makes a leader commit earlier entries
        with open("acknowledged") as file:
            names = file.read().split()
        missing = [name for name in names if await raftos.Replicated(name=name).get() is None]
        print("acknowledged %d, missing after the restart %d" % (len(names), len(missing)), flush=True)
        return
    with open("acknowledged", "a") as file:
        deadline = time.monotonic() + SECONDS
        count = 0
        while time.monotonic() < deadline:
            await raftos.Replicated(name="one%d" % count).set(count)
            file.write("one%d\n" % count)
            count += 1
        print("one writer: %.0f writes/s" % (count / SECONDS), flush=True)
        tasks = [asyncio.ensure_future(raftos.Replicated(name="many%d" % n).set(n)) for n in range(16)]
        done, pending = await asyncio.wait(tasks, timeout=SECONDS)
        print("sixteen at once: %d answered within %.0f s" % (len(done), SECONDS), flush=True)
        for task in pending:
            task.cancel()
        big = asyncio.ensure_future(raftos.Replicated(name="big").set("x" * 100000))
        done, _ = await asyncio.wait([big], timeout=SECONDS)
        print("a value of 100 kB: %s" % ("written" if done and not big.exception() else "not written"), flush=True)


def start(module, ports, phase):
    command = [sys.executable, SCRIPT, module, phase]
    return [subprocess.Popen(command + [port] + ports, stderr=open("errors", "a")) for port in ports]


def finish(processes):
    """Run until one node has finished its work, then kill all of them."""
    while all(process.poll() is None for process in processes):
        time.sleep(0.1)
    for process in processes:
        process.send_signal(signal.SIGKILL)
        process.wait()


def main():
    module = sys.argv[1]
    sockets = [socket.socket() for _ in range(3)]
    for sock in sockets:
        sock.bind(("127.0.0.1", 0))
    ports = [str(sock.getsockname()[1]) for sock in sockets]
    for sock in sockets:
        sock.close()
    directory = tempfile.mkdtemp()
    os.chdir(directory)
    try:
        finish(start(module, ports, "write"))
        finish(start(module, ports, "read"))
        with open("errors") as file:
            print("".join(file.readlines()[-1:]), end="")
    finally:
        shutil.rmtree(directory)


if __name__ == "__main__":
    if len(sys.argv) == 2:
        main()
    else:
        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
        loop.run_until_complete(node(sys.argv[1], sys.argv[3], sys.argv[4:], sys.argv[2]))
