"""A command imports only what it uses. The tests check module names, because timings depend on the host."""

import subprocess
import sys

import pytest

from knarr.ctl.client.target_flags import flags_read_by

RUN = """
import sys
from knarr.ctl.main import run
try:
    run(sys.argv[1:])
except BaseException:
    pass
print(*sys.modules, file=sys.__stdout__)
"""
UNREACHABLE = {"--server": "127.0.0.1:1", "--runtime-endpoint": "unix:///no/such.sock", "--state-dir": "/no/such"}
WRITE_UNUSED = (
    "click grpc asyncio yaml ssl difflib pkgutil control.api.serialization.decode control.api.serialization.encode "
    "control.api.describers ctl.client.objects.manifests ctl.lib.kustomize"
)
"""What a command does not need to change an object that is named on its command line."""


def modules_of(*args: str) -> set[str]:
    """Return the modules that are loaded after the command has failed to reach a server."""
    flags = [f"{flag}={value}" for flag, value in UNREACHABLE.items() if flag in flags_read_by(args)]
    result = subprocess.run(
        [sys.executable, "-c", RUN, *flags, *args], capture_output=True, text=True, timeout=60, check=True
    )
    return set(result.stdout.splitlines()[-1].split())


@pytest.mark.parametrize(
    ("words", "used", "unused"),
    [
        ("--help", "click", "grpc asyncio google.protobuf ctl.docker.command ctl.docker.image.command"),
        (
            "container ps",
            "ctl.docker.container.listing",
            "click control protos google http ctl.docker.container.create ctl.crictl.containers grpc asyncio yaml",
        ),
        ("container run --help", "ctl.docker.container.create", "ctl.docker.container.listing grpc control.client"),
        (
            "container rm a",
            "ctl.docker.container.lifecycle",
            "click ctl.client.engine.streams grpc asyncio control.client",
        ),
        (
            "image push a",
            "ctl.docker.image.transfer rpc.lite_protobuf",
            "click google dataclasses inspect ctl.docker.image.build ctl.crictl asyncio json logging subprocess",
        ),
        ("image build .", "ctl.docker.image.build rpc.lite_protobuf", "click google grpc asyncio"),
        (
            "image ls",
            "ctl.docker.image.listing",
            "click google ctl.docker.image.transfer ctl.crictl.containers grpc asyncio",
        ),
        (
            "get pods -o yaml",
            "control.client protos.k8s.core_v1_pb2",
            "click grpc asyncio logging yaml control.api.formats.jsonpath control.client.informer ctl.docker.container "
            "protos.k8s.apps_v1_pb2 protos.cri aiohttp raftstore cri_runtime",
        ),
        (
            "delete deployment a",
            "protos.k8s.apps_v1_pb2",
            "click grpc asyncio logging yaml protos.k8s.batch_v1_pb2",
        ),
        ("create job a --image=b", "protos.k8s.batch_v1_pb2", "click grpc asyncio yaml"),
        ("create configmap a", "ctl.kubectl.create.configuration", WRITE_UNUSED),
        ("scale deployment/a --replicas=1", "protos.k8s.apps_v1_pb2", f"{WRITE_UNUSED} fractions"),
        ("label pod a b=c", "protos.k8s.core_v1_pb2", WRITE_UNUSED),
        ("patch pod a -p {}", "ctl.kubectl.common.local_patch", WRITE_UNUSED),
        ("set image pod/a b=c", "ctl.kubectl.modify.set", WRITE_UNUSED),
        ("rollout status deployment/a", "protos.k8s.apps_v1_pb2", WRITE_UNUSED),
        ("cordon a", "ctl.client.objects.cordon", WRITE_UNUSED),
        ("logs a", "protos.knarr.stream_pb2", "click grpc asyncio yaml ctl.lib.console.streams"),
        ("exec a ls", "grpc asyncio ctl.lib.console.streams", "click yaml"),
        ("version --client", "ctl.kubectl.version", "click grpc protos.k8s yaml"),
        ("up --help", "ctl.admin.up", "pyroute2 aiohttp"),
        ("kind load image-archive /no/such.tar", "ctl.kind.commands", "asyncio grpc google ctl.admin.up"),
    ],
)
def test_a_command_imports_what_it_uses(words: str, used: str, unused: str) -> None:
    modules = {name.removeprefix("knarr.") for name in modules_of(*words.split())}
    assert set(used.split()) <= modules
    assert not {name for name in modules for part in unused.split() if name == part or name.startswith(f"{part}.")}


def modules_after(statement: str) -> set[str]:
    command = [sys.executable, "-c", f"{statement}; import sys; print(*sys.modules)"]
    return set(subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout.split())


def test_kind_loads_images_without_slow_modules() -> None:
    assert not modules_after("import knarr.ctl.kind.images") & {"asyncio", "grpc", "google", "knarr.ctl.admin.up"}


def test_a_push_imports_no_slow_modules() -> None:
    loaded = modules_after(
        "import knarr.ctl.main, knarr.ctl.lib.errors, knarr.ctl.docker.image.transfer"
    ) - modules_after("pass")
    external = {name for name in loaded if name.partition(".")[0] != "knarr"}
    assert external <= {"_socket", "_struct", "_types", "gc", "struct", "types"}


REGISTERED = """
import sys
from knarr.ctl import main
from knarr.ctl.lib.parsing.cli import Group

def show(group):
    for name in sorted(group.commands):
        command = group.find(name)
        print(name, [parameter.names for parameter in command.parameters])
        if isinstance(command, Group):
            show(command)

def run(words, context_of):
    limit = sys.getrecursionlimit()
    show(main.ROOT)
    from knarr.control.api.cel.library import OVERLOADS
    print(sorted(OVERLOADS), limit == sys.getrecursionlimit(), sys.get_lazy_imports(), sep="\\n")

main.CTL.run = run
main.main()
"""


@pytest.mark.slow
def test_lazy_imports_lose_nothing_that_a_module_registers() -> None:
    def registered(command: str) -> list[str]:
        return subprocess.check_output([sys.executable, "-c", REGISTERED, command], text=True).splitlines()

    *lazy, has_limit, mode = registered("get")
    assert (has_limit, mode) == ("True", "all")
    assert [*lazy, "True", "normal"] == registered("up")
