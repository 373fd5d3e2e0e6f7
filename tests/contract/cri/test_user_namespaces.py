"""User namespaces: a pod's root is unprivileged on the node, and appears to own the pod's files."""

import json
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc
from knarr.protos.knarr import images_pb2

pytestmark = pytest.mark.root
FIRST, COUNT = 200_000, 65_536


def rejection_code(call: Any) -> grpc.StatusCode:
    with pytest.raises(grpc.RpcError) as caught:
        call()
    return caught.value.code()


def _mapping(first: int = FIRST, inside: int = 0, count: int = COUNT) -> cri.IDMapping:
    return cri.IDMapping(host_id=first, container_id=inside, length=count)


def _config(runtime: Any, mode: int = cri.POD, uids: Any = None, gids: Any = None, **options: int) -> Any:
    config = runtime.sandbox_config()
    namespaces = config.linux.security_context.namespace_options
    for name, value in options.items():
        setattr(namespaces, name, value)
    namespaces.userns_options.mode = mode  # type: ignore[assignment]
    if mode != cri.NODE:
        namespaces.userns_options.uids.extend([_mapping()] if uids is None else uids)
        namespaces.userns_options.gids.extend([_mapping()] if gids is None else gids)
    return config


@pytest.fixture
def pod(runtime: Any) -> Any:
    """A pod with a user namespace."""
    return runtime.run_sandbox(_config(runtime))


def test_the_runtime_reports_that_it_supports_user_namespaces(runtime: Any) -> None:
    handlers = runtime.cri.Status(cri.StatusRequest()).runtime_handlers
    assert all(handler.features.user_namespaces for handler in handlers)


def test_an_unmasked_proc_lets_containers_nest(runtime: Any, pod: Any) -> None:
    """On hosts with AppArmor, this runs without the default profile, which denies all mounts."""

    def unconfine(config: cri.ContainerConfig) -> None:
        config.linux.security_context.apparmor.profile_type = cri.SecurityProfile.Unconfined

    container = runtime.run(pod, "sleep", "1000", change=unconfine)
    assert runtime.sh(container, "unshare --user --map-root-user --pid --fork --mount-proc echo nested") == "nested"
    assert runtime.exec(container, "sh", "-c", "echo 1 > /proc/sys/vm/swappiness").exit_code != 0


def test_a_volume_that_the_image_declares_is_owned_by_the_pods_root(
    runtime: Any, pod: Any, push: Any, registry: str, programs_layer: Any
) -> None:
    volumes: dict[str, Any] = {"/data": {}, "/sys": {}, "/": {}}  # an image must not change the latter
    push("test/volume", programs_layer(("sh", "stat")), {"Volumes": volumes, "Env": ["PATH=/bin"]})
    image = cri.ImageSpec(image=f"{registry}/test/volume:v1")
    runtime_pb2_grpc.ImageServiceStub(runtime.channel).PullImage(cri.PullImageRequest(image=image))
    container = runtime.run(pod, "sh", change=lambda config: config.image.CopyFrom(image), stdin=True)
    assert runtime.sh(container, "echo > /data/file; stat -c %u /data") == "0"


def test_root_in_the_pod_is_unprivileged_on_the_node(runtime: Any, pod: Any) -> None:
    container = runtime.run(pod, "sleep", "1000")
    assert runtime.sh(container, "cat /proc/self/uid_map").split() == ["0", str(FIRST), str(COUNT)]
    assert runtime.sh(container, "id -u; id -g").split() == ["0", "0"]
    response = runtime.cri.ContainerStatus(cri.ContainerStatusRequest(container_id=container, verbose=True))
    process = Path(f"/proc/{json.loads(response.info['info'])['pid']}")
    assert process.stat().st_uid == FIRST
    host_namespaces = {
        kind: (Path("/proc/self/ns") / kind).readlink() for kind in ("user", "net", "uts", "ipc", "mnt", "pid")
    }
    assert all((process / "ns" / kind).readlink() != own for kind, own in host_namespaces.items())


def test_files_of_the_image_belong_to_root_and_new_ones_too(runtime: Any, pod: Any) -> None:
    container = runtime.run(pod, "sleep", "1000")
    assert runtime.sh(container, "stat -c %u:%g / /bin/sh /etc/passwd").split() == ["0:0"] * 3
    assert runtime.sh(container, "touch /new && stat -c %u:%g /new /dev/shm && touch /dev/shm/x").split() == ["0:0"] * 2
    (upper,) = (runtime.base / "root" / "containers").glob(f"{container}/upper")
    assert (upper / "new").stat().st_uid == FIRST
    assert runtime.sh(container, "echo fine > /dev/null; echo yes > /proc/self/fd/1") == "yes"


def test_volumes_with_mapped_ids(runtime: Any, pod: Any, tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    (tmp_path / "secret").write_text("mine")
    (tmp_path / "secret").chmod(0o600)

    def mounted(config: cri.ContainerConfig) -> None:
        config.mounts.add(
            container_path="/mapped", host_path=str(tmp_path), uidMappings=[_mapping()], gidMappings=[_mapping()]
        )
        config.mounts.add(container_path="/plain", host_path=str(tmp_path))

    container = runtime.run(pod, change=mounted)
    assert runtime.sh(container, "cat /mapped/secret; touch /mapped/new") == "mine"
    assert (tmp_path / "new").stat().st_uid == 0
    assert runtime.exec(container, "cat", "/plain/secret").exit_code != 0
    assert runtime.exec(container, "touch", "/plain/other").exit_code != 0


def test_images_as_volumes_belong_to_root_inside(runtime: Any, pod: Any) -> None:
    """One container mounts an image of one layer and one of several."""
    one = "contract:1"
    two = "contract-of-two-layers:1"
    text = f"FROM {one}\nRUN umask 077; echo more > /more\n"
    start = images_pb2.BuildStart(dockerfile=text.encode(), tags=[two])
    for _ in runtime.images.Build(iter([images_pb2.BuildRequest(start=start)])):
        pass

    def mounted(config: cri.ContainerConfig) -> None:
        for path, image in (("/one", one), ("/two", two)):
            config.mounts.add(container_path=path, readonly=True, image=cri.ImageSpec(image=image))

    container = runtime.run(pod, change=mounted)
    assert runtime.sh(container, "stat -c %u /one /one/bin/sh /two /two/bin/sh").split() == ["0"] * 4
    assert runtime.sh(container, "cat /two/more; ls /one/more 2>&1 | grep -c No") == "more\n1"


def test_a_user_and_a_terminal(runtime: Any, pod: Any) -> None:
    def as_user(config: cri.ContainerConfig) -> None:
        config.linux.security_context.run_as_user.value = 1000
        config.tty = True

    container = runtime.run(pod, "sh", "-c", "id -u; sleep 1000", change=as_user)
    until(lambda: "1000" in runtime.log_of(container), "output")
    assert runtime.sh(container, "id -u") == "1000"


def test_root_in_the_pod_cannot_modify_the_node(runtime: Any, pod: Any) -> None:
    def mighty(config: cri.ContainerConfig) -> None:
        config.linux.security_context.capabilities.add_capabilities.append("ALL")

    container = runtime.run(pod, change=mighty)
    for attempt in (
        "echo 1 > /proc/sys/kernel/panic",
        "mount -t tmpfs none /mnt",
        "chmod 777 /sys",
        "touch /sys/fs/cgroup/x",
        "mount -o remount,rw /sys",
    ):
        assert runtime.exec(container, "sh", "-c", attempt).exit_code != 0, attempt


def test_shared_processes_and_a_restart(own_runtime: Any) -> None:
    pod = own_runtime.run_sandbox(_config(own_runtime, pid=cri.POD))
    container = own_runtime.run(pod, "sleep", "1000", change=lambda c: _pid_mode(c, cri.POD))
    own_runtime.kill()
    own_runtime.start()
    assert own_runtime.sh(container, "cat /proc/1/comm; id -u").split()[-1] == "0"
    other = own_runtime.run(pod, "sleep", "1000", name="other", change=lambda c: _pid_mode(c, cri.POD))
    assert own_runtime.sh(other, "cat /proc/self/uid_map").split()[1] == str(FIRST)


def _pid_mode(config: cri.ContainerConfig, mode: int) -> None:
    config.linux.security_context.namespace_options.pid = mode  # type: ignore[assignment]


@pytest.mark.parametrize(
    "fields",
    [
        {"mode": cri.CONTAINER},
        {"mode": cri.TARGET},
        {"uids": []},
        {"gids": []},
        {"uids": [_mapping(), _mapping(400_000, COUNT)]},
        {"uids": [_mapping(inside=1)]},
        {"uids": [_mapping(first=0)]},
        {"gids": [_mapping(count=0)]},
        {"network": cri.NODE},
        {"pid": cri.NODE},
    ],
)
def test_invalid_user_namespaces_are_rejected(runtime: Any, fields: Any) -> None:
    assert rejection_code(lambda: runtime.run_sandbox(_config(runtime, **fields))) is grpc.StatusCode.INVALID_ARGUMENT


def test_mounts_whose_id_mappings_differ_from_the_pods_are_rejected(runtime: Any, pod: Any, tmp_path: Path) -> None:
    other = [_mapping(300_000)]
    mount = cri.Mount(container_path="/x", host_path=str(tmp_path), uidMappings=other, gidMappings=other)
    config = runtime.container_config("true", mounts=[mount])
    assert rejection_code(lambda: runtime.create(pod, config)) is grpc.StatusCode.INVALID_ARGUMENT
    plain = runtime.run_sandbox()
    assert rejection_code(lambda: runtime.create(plain, config)) is grpc.StatusCode.INVALID_ARGUMENT
