"""The comparison of the two kubelets excuses a race in Kubernetes, but not one in knarr."""

import pytest
from support.pod_twin.outcome import (
    as_in_1_34,
    awaits_restart,
    differences,
    is_excused,
    of_log,
    of_status,
    optional_volumes,
    skips_startup_probe,
    with_roots_token_links,
    without_early_files,
)

UP = {"phase": "Running"}
DOWN = {"phase": "Failed"}


@pytest.mark.parametrize(
    ("attempts", "expected"),
    [
        pytest.param([[(UP, DOWN)], [(UP, UP)]], True, id="Kubernetes varies"),
        pytest.param([[(DOWN, UP)], [(UP, UP)], [(UP, UP)]], False, id="knarr varies"),
        pytest.param([[(DOWN, UP)], [(DOWN, UP)]], False, id="neither varies"),
        pytest.param([[(DOWN, UP)], [(UP | {"a": 1}, UP | {"a": 1})]], False, id="another value varies"),
        pytest.param([[(DOWN, UP)], [(UP, UP), (DOWN, DOWN)]], False, id="a later step has that value"),
        pytest.param([[(UP | {"log": [1]}, UP | {"log": [2]})], [(UP, DOWN)]], False, id="a log was not read"),
    ],
)
def test_only_a_variation_of_kubernetes_is_an_excuse(attempts, expected):
    assert is_excused(attempts) is expected


def test_the_namespace_of_an_attempt_is_no_variation():
    assert not is_excused([[({"log": []}, {"log": of_log(f"search twin{number}.svc")})] for number in (1, 2)])


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"app log": [2], "app previous log": [2]}, True),
        ({"app log": [2], "web log": [2]}, False),
        ({"app log": [2], "app ready": True}, False),
    ],
)
def test_only_the_log_of_a_crash_loop_may_be_late(change, expected):
    reference = {"app state": ["crash loop"], "web state": ["running"], "app log": [1], "web log": [1]}
    assert awaits_restart(reference | change, reference) is expected


@pytest.mark.parametrize(("output", "is_compared"), [("", False), ("exit code 1", False), ("not well\n", True)])
def test_a_failed_probe_is_compared_only_if_it_has_output(output, is_compared):
    event = {"type": "Warning", "reason": "Unhealthy", "count": 1, "involvedObject": {}}
    pod = {"metadata": {"generation": 1}, "spec": {}}
    found = of_status(pod, [event | {"message": f"Readiness probe failed: {output}"}])
    assert any(key.startswith("event") for key in found) is is_compared


@pytest.mark.parametrize(
    "cause", [": /a is not a file, it's a Socket", ", /a is not a file, unable to determine its type: absent"]
)
def test_version_1_34_lacks_only_the_explanations(cause):
    ready = {"condition Ready": ["False", "PodFailed", None]}
    ours = {"condition PodReadyToStartContainers": ["False", "PodSandboxNotReady", "no pod sandbox exists"]}
    ours["event Normal ResizeStarted"] = True
    assert as_in_1_34(ours | ready | {f"event hostPath type check failed{cause}": True}) == ready | {
        "condition PodReadyToStartContainers": ["False", None, None],
        "event hostPath type check failed: /a is not a file": True,
    }


@pytest.mark.parametrize(
    ("command", "ours", "reference", "expected"),
    [("absent", False, True, True), ("true", False, True, False), ("absent", True, False, False)],
)
def test_only_kubernetes_may_skip_a_startup_probe_that_cannot_pass(command, ours, reference, expected):
    pod = {"spec": {"containers": [{"name": "web", "startupProbe": {"exec": {"command": [command]}}}]}}
    assert skips_startup_probe(pod, {"web started": ours}, {"web started": reference}) is expected


def test_only_the_user_of_the_link_to_a_token_is_ignored():
    others = ["file '/v/a' -> '..data/a' symbolic link 777 5:6", "file /v/..TIME/token regular file 600 5:6"]
    link = "file '/v/token' -> '..data/token' symbolic link 777"
    assert with_roots_token_links([f"{link} 5:6", *others]) == [f"{link} 0:6", *others]


def test_a_restart_count_is_unknown_only_if_kubernetes_has_dropped_the_event_that_qualifies_it():
    ours = {"web restarts": 1, "app restarts": 1, "event Warning BackOff web": True}
    reference = {"web restarts": 4, "app restarts": 4, "drops Warning": True}
    assert [line.split(":")[0] for line in differences(ours, reference)] == ["app restarts"]
    assert len(differences(ours, reference | {"event Warning BackOff web": True})) == 2


def test_only_an_optional_source_of_a_new_object_may_be_filled_early():
    late = {"name": "late", "optional": True}
    volumes = [
        {"name": "map", "configMap": late},
        {"name": "secret", "secret": {"secretName": "key", "optional": True}},
        {"name": "projected", "projected": {"sources": [{"downwardAPI": {}}, {"configMap": late}]}},
        {"name": "required", "configMap": {"name": "late"}},
        {"name": "old", "configMap": {"name": "old", "optional": True}},
        {"name": "other-kind", "secret": {"secretName": "late", "optional": True}},
    ]
    created = [{"kind": "ConfigMap", "metadata": {"name": "late"}}, {"kind": "Secret", "metadata": {"name": "key"}}]
    assert optional_volumes({"spec": {"volumes": volumes}}, created) == {"map", "secret", "projected"}


@pytest.mark.parametrize(
    ("line", "is_ignored"),
    [
        ("file '/v/m1/a' -> '..data/a' symbolic link 777 0:0", True),
        ("/v/m1/..TIME/a:a1", True),
        ("file /v/m1 directory 700 0:0", False),
        ("file /v/m10/a regular file 644 0:0", False),
        ("file /v/m1/m2/a regular file 644 0:0", False),
        ("variable A=first", False),
    ],
)
def test_only_the_files_inside_such_a_volume_are_ignored(line, is_ignored):
    mounts = [{"name": "late", "mountPath": "/v/m1/"}, {"name": "other", "mountPath": "/v/m1/m2"}]
    assert without_early_files([line], [], mounts, {"late"}) == ([] if is_ignored else [line])
    assert without_early_files([line], [line], mounts, {"late"}) == [line]


@pytest.mark.parametrize(
    ("started", "volume", "is_compared"), [({}, "own", False), ({}, "both", True), ({"containerID": "a"}, "own", True)]
)
def test_the_volume_of_a_debugger_is_ignored_only_while_the_pod_waits(started, volume, is_compared):
    debugger = {"volumeMounts": [{"name": "own"}, {"name": "both"}]}
    spec = {"containers": [{"volumeMounts": [{"name": "both"}]}], "ephemeralContainers": [debugger]}
    status = {"containerStatuses": [{"name": "web", "state": {"running": {}}, "restartCount": 0, **started}]}
    pod = {"metadata": {"generation": 1}, "spec": spec, "status": status}
    message = f'MountVolume.SetUp failed for volume "{volume}" : hostPath type check failed'
    event = {"type": "Warning", "reason": "FailedMount", "count": 1, "involvedObject": {}, "message": message}
    assert any(key.startswith("event") for key in of_status(pod, [event])) is is_compared
