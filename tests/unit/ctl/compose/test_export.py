"""What ``ctl compose convert`` and ``ctl dev`` on pods do to keep a project's data and restrictions."""

import json
import subprocess
from types import SimpleNamespace

import pytest

from knarr.control.api.pods.annotations import FILL_VOLUMES, NETWORK
from knarr.control.kubelet.decisions.env import expand
from knarr.ctl.dev.targets.pods.compose import protections
from knarr.ctl.dev.targets.pods.compose.volumes import ServiceVolumes
from knarr.ctl.docker.compose.pods.export import Export
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.convert import validation_errors
from knarr.ctl.projects.compose.local import LocalConversion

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
        assert export(loaded).objects and protections.check(loaded, []) == "[]"
        return
    with pytest.raises(CtlError, match=f"cannot translate .*{named}\\."):
        export(loaded)
    with pytest.raises(CtlError, match=f"cannot enforce .*{named}\\."):
        protections.check(loaded, [{protections.TOLERATED: "[]"}])


@pytest.mark.parametrize(
    ("source", "creates", "expected"),
    [("/missing", False, "Directory"), ("/etc/passwd", False, "File"), ("/missing", True, None)],
)
def test_a_path_that_must_exist_is_not_created(project, source, creates, expected):
    mount = {"type": "bind", "source": source, "target": "/a", "bind": {"create_host_path": creates}}
    conversion = LocalConversion(project(json.dumps({"services": {"a": {"image": "a", "volumes": [mount]}}})))
    [volume] = conversion.objects["Deployment", "a"]["spec"]["template"]["spec"]["volumes"]
    assert volume["hostPath"].get("type") == expected


def test_a_project_on_pods_keeps_starting_with_the_settings_that_it_had(project):
    text = "services: {a: {image: a, volumes_from: [b]}, b: {image: a}, c: {image: a, runtime: runsc, profiles: [p]}}"
    record = protections.check(project(text), [{}])  # as knarr 0.9 has deployed it
    deployed = [{}, {protections.TOLERATED: record}]
    assert protections.check(project(text.replace(", profiles: [p]", "")), deployed) == record
    with pytest.raises(CtlError, match=r"data: service b: runtime\."):
        protections.check(project(text.replace("b: {", "b: {runtime: runsc, ")), deployed)
    with pytest.raises(CtlError, match="service a: volumes_from"):
        protections.check(project(text), [])


def test_a_service_without_a_way_out_is_confined_and_publishes_nothing(project):
    loaded = project("""
        services:
          alone: {image: a, network_mode: none, ports: ["81:80"]}
          inside: {image: a, networks: [back], ports: ["82:80"]}
          both: {image: a, networks: [back, default], ports: ["83:80"]}
        networks: {back: {internal: true}}
    """)
    for conversion in (export(loaded), LocalConversion(loaded)):
        templates = [conversion.objects["Deployment", name]["spec"]["template"] for name in ("alone", "inside", "both")]
        assert [item["metadata"].get("annotations", {}).get(NETWORK) for item in templates] == [
            "none",
            "internal",
            None,
        ]
        assert not any("ports" in item["spec"]["containers"][0] for item in templates[:2])
        assert [name for _, name in conversion.objects if name.endswith("-published")] == ["both-published"]


def test_a_pod_that_holds_its_data_itself_is_not_replaced_to_confine_it(project):
    text = "services: {a: {image: a, restart: always, network_mode: none}}"
    loaded = project(text)
    objects = LocalConversion(loaded).objects
    volumes = ServiceVolumes(SimpleNamespace(find=lambda name: IMAGE), keeps_id=False)
    volumes.observe("a", {})  # as knarr 0.2 has deployed it
    volumes.add_to([*objects.values()], loaded, {})
    unconfined = LocalConversion(project(text.replace(", network_mode: none", ""))).objects
    assert objects["Deployment", "a"] == unconfined["Deployment", "a"]
    assert objects["NetworkPolicy", "a"]["spec"]["policyTypes"] == ["Ingress", "Egress"]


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
