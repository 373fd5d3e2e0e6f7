"""The requests that create containers."""

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.engine.engine_requests import HASH, container_body


@pytest.fixture
def body(project):
    def body_of(fields, rest=""):
        loaded = project(f"services:\n  app: {{image: a, {fields}}}\n{rest}")
        return container_body(loaded, "app", loaded.services["app"], ["shop-app-1", "app"])

    return body_of


def test_only_settings_of_the_container_change_its_hash(body):
    def hash_of(*parts):
        return body(*parts)["Labels"][HASH]

    assert hash_of("") == hash_of("scale: 2") == hash_of("build: .") == hash_of("deploy: {replicas: 3}")
    assert hash_of("") != hash_of("deploy: {resources: {limits: {memory: 1g}}}")
    assert hash_of("configs: [c]", "configs: {c: {content: a}}") != hash_of(
        "configs: [c]", "configs: {c: {content: b}}"
    )


def test_the_network_with_the_highest_priority_is_the_first(body):
    created = body("networks: {a: {aliases: [x]}, b: {priority: 1}}", "networks: {a: , b: {external: true}}")
    assert created["HostConfig"]["NetworkMode"] == "b"
    assert created["NetworkingConfig"]["EndpointsConfig"]["shop_a"]["Aliases"] == ["shop-app-1", "app", "x"]


def test_gpus_and_cdi_names_are_requests_and_paths_are_devices(body):
    host = body("gpus: all, devices: [/dev/a:/dev/b:r, vendor.test/card=0]")["HostConfig"]
    assert host["Devices"] == [{"PathOnHost": "/dev/a", "PathInContainer": "/dev/b", "CgroupPermissions": "r"}]
    assert host["DeviceRequests"] == [
        {"Driver": "cdi", "DeviceIDs": ["vendor.test/card=0"]},
        {"Count": -1, "Capabilities": [["gpu"]]},
    ]


def test_a_field_without_a_translation_is_refused(body):
    with pytest.raises(CtlError, match="does not support blkio_config"):
        body("blkio_config: {weight: 300}")


@pytest.mark.parametrize(("kind", "source"), [("secret", "environment: WORD"), ("config", "content: text")])
def test_a_read_only_service_can_get_secrets_and_configs_only_from_files(body, kind, source):
    fields = f"read_only: true, {kind}s: [key]"
    with pytest.raises(CtlError, match=f'service "app" is read-only, so the {kind} key .* with .file.'):
        body(fields, f"{kind}s: {{key: {{{source}}}}}")
    assert body(fields, f"{kind}s: {{key: {{file: compose.yaml}}}}")["HostConfig"]["ReadonlyRootfs"]
