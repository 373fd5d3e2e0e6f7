"""``make test-online`` reports each step, and neither uses nor prints the user's secrets."""

import json
import os
from unittest import mock

import online
import pytest

from knarr.ctl.client.images.credentials import find_login


def test_the_summary_groups_the_steps_by_image_and_hides_secrets():
    error = "cannot get https://cdn.test/blob?X-Amz-Signature=abc123\nthrough http://ada:hunter2@proxy.test\n"
    steps = [
        online.Step("a.test/one", "pull", "passed", 1.24),
        online.Step("b.test/two", "pull", "FAILED", 60, error),
        online.Step("a.test/one", "container"),
    ]
    assert online.summarize(["User: root"], steps).splitlines() == [
        "User: root",
        "",
        "passed    1.2 s  pull       a.test/one",
        "STOPPED   0.0 s  container  a.test/one",
        "FAILED   60.0 s  pull       b.test/two",
        "    cannot get https://cdn.test/blob?X-Amz-Signature=xxxxx",
        "    through http://xxxxx@proxy.test",
        "",
        "1 of 3 steps passed.",
    ]


@pytest.mark.parametrize(
    ("variable", "value", "file"),
    [
        ("HOME", "{directory}", ".docker/config.json"),
        ("HOME", "{directory}", ".config/containers/auth.json"),
        ("XDG_RUNTIME_DIR", "{directory}", "containers/auth.json"),
        ("REGISTRY_AUTH_FILE", "{directory}/auth.json", "auth.json"),
        ("DOCKER_AUTH_CONFIG", "{logins}", "unused"),
    ],
)
def test_ctl_finds_none_of_the_users_logins(tmp_path, variable, value, file):
    logins = json.dumps({"auths": {"a.test": {"auth": "YWRhOmh1bnRlcjI="}}})
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text(logins)
    environment = dict.fromkeys(("HOME", "XDG_RUNTIME_DIR"), str(tmp_path / "empty"))
    environment[variable] = value.format(directory=tmp_path, logins=logins)
    with mock.patch.dict(os.environ, environment, clear=True):
        assert find_login("a.test/one").password == "hunter2"
    with mock.patch.dict(os.environ, online.without_logins(environment, tmp_path / "scratch"), clear=True):
        assert find_login("a.test/one") is None
