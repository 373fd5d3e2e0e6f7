"""Adapters that run the commands for copying files out of a pod or a Compose container."""

from typing import BinaryIO

from knarr.control.api import errors
from knarr.control.client import Client
from knarr.ctl.client.command import run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import Client as Engine
from knarr.ctl.dev.targets.copy_back.transfer import Container, Result
from knarr.ctl.dev.targets.pods.tracker import main_container
from knarr.ctl.lib.console.streams import exec_with_files
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.engine import containers
from knarr.protos.k8s.core_v1_pb2 import Pod

STDOUT = 1


def in_pod(context: Context, pod: Pod) -> Container:
    """Return an adapter that runs commands in a pod's main container."""
    name = main_container(pod)

    def run(command: list[str], sink: BinaryIO) -> Result:
        results: list[Result] = []

        async def execute(client: Client) -> None:
            code, stderr = await exec_with_files(client, pod, name, command, None, sink)
            results.append(Result(code, stderr))

        try:
            run_in_loop(context, execute)
        except errors.ApiError as err:  # a rebuild may have replaced the pod
            fail(err.message)
        return results[0]

    spec = next(spec for spec in pod.spec.containers if spec.name == name)
    return Container(run, [mount.mountPath for mount in spec.volumeMounts])


def on_engine(client: Engine, container: containers.Container) -> Container:
    """Return an adapter that runs commands in a Compose container."""

    def run(command: list[str], sink: BinaryIO) -> Result:
        config = {"Cmd": command, "AttachStdout": True, "AttachStderr": True}
        created = client.create(f"{container.path}/exec", config)
        path = f"/exec/{created['Id']}"
        messages = bytearray()
        with client.upgrade(f"{path}/start", {"Tty": False}) as response:
            for stream, data in response.frames():
                if stream == STDOUT:
                    sink.write(data)
                else:
                    messages += data
        code = client.inspect_exec(path)["ExitCode"] or 0
        return Result(code, messages.decode(errors="replace"))

    return Container(run, [mount["Destination"] for mount in container.summary["Mounts"]])
