"""What ``ctl compose convert`` does to keep a project's data and restrictions."""

import json
import subprocess
from pathlib import Path

import pytest

from knarr.control.api.pods.annotations import FILL_VOLUMES, NETWORK
from knarr.control.kubelet.decisions.env import expand
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.convert import Conversion, validation_errors
from knarr.ctl.projects.compose.export import Export
from knarr.ctl.projects.compose.supported_keys import CONVERT, UP, parse_table

IMAGE = {"config": {"Volumes": {"/declared": {}}}}


def export(project, **options):
    return Export(project, lambda name: IMAGE, **options)


def claims_of(conversion, name):
    """Return the mount paths of a Deployment's claims, which must be among the manifests."""
    pod = conversion.objects["Deployment", name]["spec"]["template"]["spec"]
    claims = {volume["name"]: volume.get("persistentVolumeClaim") for volume in pod.get("volumes", ())}
    assert all(
        ("PersistentVolumeClaim", claim["claimName"]) in conversion.objects for claim in filter(None, claims.values())
    )
    return {mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"] if claims[mount["name"]]}


def test_the_anonymous_volumes_of_a_single_replica_get_claims(project):
    conversion = export(
        project("services: {a: {image: a, volumes: [/data, /vendor]}, b: {image: a, volumes: [/data], scale: 2}}")
    )
    assert (claims_of(conversion, "a"), claims_of(conversion, "b")) == ({"/data", "/vendor", "/declared"}, set())
    assert conversion.objects["Deployment", "a"]["spec"]["strategy"] == {"type": "Recreate"}
    assert "b: it has several replicas, so the data in /data is lost" in "".join(conversion.notes)
    assert not any(map(validation_errors, conversion.objects.values()))


def test_an_unknown_image_gets_a_note_about_its_volumes(project):
    [note] = Export(project("services: {a: {image: postgres}}"), lambda name: {}).notes
    assert "declared only in postgres gets no claim" in note


def test_new_volumes_get_the_files_of_the_image_without_a_shell(project):
    mounts = "[./src:/app, /app/node_modules, 'data:/data', 'bare:/bare:nocopy']"
    conversion = export(project(f"services: {{a: {{image: a, volumes: {mounts}}}}}\nvolumes: {{data: , bare: }}"))
    template = conversion.objects["Deployment", "a"]["spec"]["template"]
    assert set(template["metadata"]["annotations"][FILL_VOLUMES].split()) == {"/app/node_modules", "/data", "/declared"}
    assert "initContainers" not in template["spec"]


def test_an_init_container_can_fill_the_empty_volumes_instead(project, tmp_path):
    app = tmp_path / "image/my app"
    model = {"services": {"a": {"image": "a", "volumes": [f"{app}/new", f"used:{app}/used", f"{app}/missing"]}}}
    conversion = Export(project(json.dumps(model | {"volumes": {"used": {}}})), lambda name: {}, uses_shell=True)
    (seeder,) = conversion.objects["Deployment", "a"]["spec"]["template"]["spec"]["initContainers"]
    for mount in seeder["volumeMounts"]:
        (tmp_path / mount["mountPath"][1:] / "lost+found").mkdir(parents=True)
    for path in (app / "new/.dep", app / "used/old", tmp_path / ".volumes/1/data"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    command = [expand(word, {}).replace("=/.volumes", f"={tmp_path}/.volumes") for word in seeder["command"]]
    subprocess.run(command, check=True)
    volumes = sorted((tmp_path / ".volumes").iterdir())
    assert [[path.name for path in volume.iterdir() if path.is_file()] for volume in volumes] == [
        [".dep"],
        ["data"],
        [],
    ]


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ("volumes_from: [b]", "service a: volumes_from"),
        ("volumes: ['nfs:/a']", "volume nfs: driver_opts"),
        ("volumes: ['plugin:/a']", "volume plugin: driver"),
        ("networks: [apart]", "network apart: driver_opts"),
        ("network_mode: 'service:b'", "service a: network_mode"),
        ("runtime: runsc", "service a: runtime"),
        ("pre_stop: [{command: flush}]", "service a: pre_stop"),
        ("stop_signal: SIGINT", "service a: stop_signal"),
        ("umask: '0077'", "service a: umask"),
        ("tmpfs: ['/run:size=1m,noexec']", "noexec of the tmpfs /run"),
        ("volumes: [{type: tmpfs, target: /run, tmpfs: {mode: 0700}}]", "tmpfs.mode at /run"),
        ("volumes: [{type: bind, source: /, target: /h, bind: {recursive: disabled}}]", "bind.recursive at /h"),
        ("networks: [small], runtime: runc, stop_signal: SIGKILL, tmpfs: ['/run:mode=1777'], init: true", ""),
    ],
)
def test_a_protection_that_pods_lack_is_refused(project, settings, named):
    loaded = project(f"""
        services: {{a: {{image: a, {settings}}}, b: {{image: a}}}}
        volumes: {{nfs: {{driver_opts: {{type: nfs}}}}, plugin: {{driver: rexray}}}}
        networks:
          apart: {{driver_opts: {{com.docker.network.bridge.enable_icc: "false"}}}}
          small: {{driver_opts: {{com.docker.network.driver.mtu: "1400"}}}}
    """)
    if not named:
        assert export(loaded).objects
        return
    with pytest.raises(CtlError, match=f"cannot translate .*{named}\\."):
        export(loaded)


@pytest.mark.parametrize(
    ("source", "creates", "expected"),
    [("/missing", False, "Directory"), ("/etc/passwd", False, "File"), ("/missing", True, None)],
)
def test_a_path_that_must_exist_is_not_created(project, source, creates, expected):
    mount = {"type": "bind", "source": source, "target": "/a", "bind": {"create_host_path": creates}}
    conversion = Conversion(project(json.dumps({"services": {"a": {"image": "a", "volumes": [mount]}}})))
    [volume] = conversion.objects["Deployment", "a"]["spec"]["template"]["spec"]["volumes"]
    assert volume["hostPath"].get("type") == expected


def test_a_service_without_a_way_out_is_confined_and_publishes_nothing(project):
    loaded = project("""
        services:
          alone: {image: a, network_mode: none, ports: ["81:80"]}
          inside: {image: a, networks: [back], ports: ["82:80"]}
          both: {image: a, networks: [back, default], ports: ["83:80"]}
        networks: {back: {internal: true}}
    """)
    conversion = export(loaded)
    templates = [conversion.objects["Deployment", name]["spec"]["template"] for name in ("alone", "inside", "both")]
    assert [item["metadata"].get("annotations", {}).get(NETWORK) for item in templates] == ["none", "internal", None]
    assert [name for _, name in conversion.objects if name.endswith("-published")] == ["both-published"]


@pytest.mark.parametrize(
    ("keys", "limits", "note"),
    [
        ("gpus: all", {"nvidia.com/gpu": "1"}, "cannot ask for all GPUs"),
        ("gpus: [{driver: amd, device_ids: ['0', '3']}]", {"amd.com/gpu": "2"}, "asks for 2 of amd.com/gpu"),
        (
            "deploy: {resources: {reservations: {devices: [{count: 2, capabilities: [gpu]}]}}}",
            {"nvidia.com/gpu": "2"},
            "",
        ),
        ("deploy: {resources: {reservations: {devices: [{capabilities: [tpu]}]}}}", None, "omitted: a request"),
    ],
)
def test_gpus_become_limits_of_a_pod_that_is_not_updated_beside_the_old_one(project, keys, limits, note):
    conversion = export(project(f"services: {{a: {{image: a, runtime: nvidia, scale: 2, {keys}}}}}"))
    spec = conversion.objects["Deployment", "a"]["spec"]
    pod = spec["template"]["spec"]
    assert pod["containers"][0].get("resources", {}).get("limits") == limits
    assert pod["runtimeClassName"] == "nvidia"
    assert ("strategy" in spec) == bool(limits)
    assert note in "".join(conversion.notes)
    assert not any(map(validation_errors, conversion.objects.values()))


def test_each_key_of_up_is_converted_or_named(project):
    loaded = project(Path(__file__).with_name("every_key.yaml").read_text(), {"key": "a"}, {"A": "b"})
    notes = (note.partition("omitted: ")[2] for note in Conversion(loaded).notes)
    named = {key.partition("=")[0] for note in notes for key in note.split(", ")}
    for key in parse_table(UP.implemented["services"]):
        parents = {".".join(key.split(".")[:length]) for length in range(1, key.count(".") + 2)}
        assert parents & (named | CONVERT.supported("services").keys()), key


def test_a_hostname_resolves_unless_another_service_has_that_name(project):
    services = {"a": {"hostname": "broker"}, "b": {"hostname": "c"}, "c": {"hostname": "c"}}
    conversion = Conversion(project(json.dumps({"services": {k: {"image": "a", **v} for k, v in services.items()}})))
    assert [conversion.objects["Service", name]["spec"]["selector"]["app"] for name in ("broker", "c")] == ["a", "c"]
    assert conversion.notes == ["b: for other pods, its hostname c leads to another service"]


@pytest.mark.parametrize(
    ("services", "difference"),
    [
        ("main_db: {image: a}", "main-db instead of main_db"),
        ("a: {image: a, volumes: ['./db:/db']}", "read-only"),
        ("a: {image: a, environment: [DEBUG]}", "DEBUG"),
        ("a: {image: a, volumes: ['/var/run/docker.sock:/s']}", "Docker socket"),
        ("a: {image: a, extra_hosts: ['host.docker.internal:host-gateway']}", "host.docker.internal"),
        ("a: {image: a, network_mode: host}", "network_mode"),
        ("a: {image: a, platform: linux/s390x}", "platform"),
        ("a: {image: a, networks: [x]}, b: {image: a, networks: [z]}", "across networks"),
        ("a: {image: a, scale: 2, pre_start: [{command: a}]}", "in each replica"),
    ],
)
def test_what_pods_would_change_gets_a_note(project, services, difference):
    loaded = project(f"{{services: {{{services}}}, networks: {{x: , z: }}}}", {"db": ""})
    assert [difference in text for text in Conversion(loaded).notes] == [True]


def test_a_hook_shares_all_volumes_of_its_service(project):
    conversion = export(project("{services: {a: {image: a, volumes: [data:/a], pre_start: [{}]}}, volumes: {data: }}"))
    [hook] = conversion.objects["Deployment", "a"]["spec"]["template"]["spec"]["initContainers"]
    assert [mount["mountPath"] for mount in hook["volumeMounts"]] == ["/a", "/declared"]
