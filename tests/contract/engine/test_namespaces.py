"""What a container sees of itself, and of the containers whose namespaces it joins."""

import io
import socket
import tarfile

import pytest
from docker.errors import APIError

SLEEP = ["sleep", "600"]


def run(client, script, image="busybox", **options):
    return client.containers.run(image, ["sh", "-c", script], **options).decode()


@pytest.mark.fails_with_ptrace("containers cannot share their processes")
def test_a_container_joins_the_pid_and_ipc_namespaces_of_another(client):
    donor = client.containers.run("busybox", SLEEP, name="donor", ipc_mode="shareable", shm_size="80m", detach=True)
    show = "readlink /proc/self/ns/pid; readlink /proc/self/ns/ipc; cat /dev/shm/note; df -k /dev/shm | grep -c 81920"
    expected = donor.exec_run(["sh", "-c", f"echo shared >/dev/shm/note; {show}"]).output
    modes = {"pid_mode": "container:donor", "ipc_mode": "container:donor"}
    guest = client.containers.run("busybox", ["sleep", "700"], detach=True, **modes)
    assert guest.attrs["HostConfig"]["PidMode"] == f"container:{donor.id}"
    assert guest.exec_run(["sh", "-c", show]).output == expected and expected.endswith(b"shared\n1\n")
    guest.restart(timeout=0)
    assert guest.exec_run("cat /proc/1/cmdline").output == b"sleep\x00600\x00"
    donor.kill()
    assert guest.wait()["StatusCode"] == 137
    with pytest.raises(APIError, match="failed to join PID namespace: container donor is exited"):
        guest.start()


def test_a_private_ipc_namespace_cannot_be_joined(client):
    donor = client.containers.run("busybox", SLEEP, detach=True)
    with pytest.raises(APIError, match="non-shareable IPC"):
        run(client, "true", ipc_mode=f"container:{donor.id}")


@pytest.mark.parametrize(
    "option",
    [{"pid_mode": "container:absent"}, {"ipc_mode": "container:absent"}, {"volumes_from": ["absent"]}],
    ids=str,
)
def test_a_missing_container_does_not_look_like_a_missing_image(client, option):
    with pytest.raises(APIError, match="No such container: absent") as refusal:
        client.containers.create("busybox", "true", **option)
    assert refusal.value.status_code == 400  # as with dockerd 28.5.2


@pytest.mark.fails_with_ptrace("containers cannot share their processes")
def test_a_container_joins_one_in_the_hosts_namespaces_that_is_created_later(client):
    guest = client.containers.create("busybox", SLEEP, network_mode="container:late")
    with pytest.raises(APIError, match="joining network namespace of container: No such container: late") as refusal:
        guest.start()
    assert refusal.value.status_code == 500
    modes = dict.fromkeys(("network_mode", "pid_mode", "ipc_mode"), "host")
    donor = client.containers.run("busybox", SLEEP, name="late", hostname="job", detach=True, **modes)
    show = "readlink /proc/self/ns/net; hostname; cat /etc/hosts"
    guest.start()
    assert guest.exec_run(["sh", "-c", show]).output == donor.exec_run(["sh", "-c", show]).output
    show += "; readlink /proc/self/ns/pid; readlink /proc/self/ns/ipc"
    expected = donor.exec_run(["sh", "-c", show]).output.decode()
    assert run(client, show, **dict.fromkeys(modes, "container:late")) == expected


@pytest.mark.fails_with_ptrace("the list of mounts does not name their sources")
def test_names_and_files_match_docker(client, remove_added_images):
    names = {"hostname": "db.eu", "domainname": "corp.test", "dns_search": [""]}
    container = client.containers.run("busybox", SLEEP, detach=True, environment=["GONE=1", "KEPT=1"], **names)
    files = container.exec_run("cat /proc/self/mountinfo /etc/hosts /proc/sys/kernel/domainname").output.decode()
    assert f"/containers/{container.id}/hostname /etc/hostname " in files
    assert "\tdb.eu.corp.test db\n" in files and files.endswith("\ncorp.test\n")
    assert container.exec_run("readlink /etc/mtab").output == b"/proc/mounts\n"
    assert not container.diff()
    image = container.commit()
    with tarfile.open(fileobj=io.BytesIO(b"".join(image.save()))) as archive:
        blobs = [archive.extractfile(entry) for entry in archive if entry.isfile()]
        paths = []
        for blob in filter(tarfile.is_tarfile, blobs):
            with tarfile.open(fileobj=blob) as layer:
                paths += layer.getnames()
    assert paths and "etc/mtab" not in paths
    assert run(client, "echo ${GONE-unset} $KEPT", image.id, environment=["GONE"]) == "unset 1\n"


def test_a_container_in_the_hosts_network_has_its_own_host_name(client):
    before = socket.gethostname()
    assert run(client, "hostname; cat /etc/hostname", network_mode="host", hostname="own") == "own\nown\n"
    assert socket.gethostname() == before


def test_inspect_omits_empty_options_and_creation_reports_unsupported_ones(client):
    mounts = [
        {"Type": "tmpfs", "Target": "/a"},
        {"Type": "volume", "Target": "/b", "VolumeOptions": {"Labels": {"a": ""}}},
    ]
    body = {"Image": "busybox", "Cmd": ["true"], "Healthcheck": {"Test": ["NONE"]}}
    created = client.api.create_container_from_config(
        body | {"HostConfig": {"Mounts": mounts, "KernelMemory": 1, "New": 0}}
    )
    assert [warning.split()[0] for warning in created["Warnings"]] == ["HostConfig.KernelMemory"]
    inspected = client.api.inspect_container(created)
    assert (inspected["HostConfig"]["Mounts"], inspected["Config"]["Healthcheck"]) == (mounts, body["Healthcheck"])
    assert not {"Init", "Tmpfs", "Sysctls"} & inspected["HostConfig"].keys()
    with pytest.raises(APIError, match='plugin "other" not found'):
        client.containers.create("busybox", "true", volumes=["/v"], volume_driver="other")
