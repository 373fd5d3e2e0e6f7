"""The tests share their process with the threads of other tests' gRPC channels."""

import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc
import pytest


@pytest.mark.slow
def test_a_program_can_be_forked_while_grpc_is_busy():
    stop = threading.Event()
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()

        def call_until_stopped():
            while not stop.is_set():
                with grpc.insecure_channel(f"127.0.0.1:{port}") as channel, suppress(grpc.RpcError):
                    channel.unary_unary("/no/method")(b"", timeout=1)

        threads.submit(call_until_stopped)
        try:
            # With preexec_fn, as with user, Popen forks instead of using vfork.
            codes = {subprocess.call(["true"], preexec_fn=signal.sigpending) for _ in range(60)}
        finally:
            stop.set()
            server.stop(0).wait()
    assert codes == {0}
