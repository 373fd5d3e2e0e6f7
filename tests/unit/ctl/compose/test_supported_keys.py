"""Every key of a Compose file is implemented, refused, or named in a warning.

A key counts as implemented if removing it from every_key.yaml changes what the command sends or writes.
"""

import copy
import io
import re
import tarfile
from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from knarr.ctl.client.engine.api import Client
from knarr.ctl.docker.compose import up_command
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose import build, convert, supported_keys
from knarr.ctl.projects.compose.project import RESOURCES, replicas_of
from knarr.ctl.projects.compose.schema import FILE
from knarr.ctl.projects.engine import images, up
from knarr.ctl.projects.engine.containers import run_hooks
from knarr.ctl.projects.engine.engine_requests import HASH, container_body
from knarr.ctl.projects.engine.resources import SETTINGS_HASH

EVERY_KEY = Path(__file__).with_name("every_key.yaml").read_text()
READ_WHILE_RUNNING = {
    "attach": up_command,
    "pull_policy": images,
    "depends_on.required": up,
}
"""The keys that decide what happens with an engine's responses, and the module that reads each."""


@pytest.fixture
def every_key(project):
    return project(EVERY_KEY, {"key": "a"}, {"A": "b"})


class Recorder(Client):
    """A fake engine that has only some external networks and volumes, and records its requests."""

    def __init__(self, existing=("/networks/theirs", "/volumes/external")):
        self.sent = []
        self._existing = existing

    def get(self, path, **query):
        if path in self._existing:
            return {"Name": path.rpartition("/")[2]}
        return {"Id": "image"} if path.startswith("/images/") else []

    def post(self, path, body, **query):
        body.get("Labels", {}).pop(HASH, None)  # it changes with any key
        body.get("Labels", {}).pop(SETTINGS_HASH, None)
        self.sent.append((path, body, query))
        return {"Id": "id"}

    def open(self, method, url, chunks, **query):
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as archive:
            self.sent += [(m.name, m.uid, m.gid, m.mode, archive.extractfile(m).read()) for m in archive]
        return io.BytesIO()


def requests_of(project):
    engine = Recorder()
    steps = up.Up(engine, project)
    steps.create_resources()
    for existing in ("/networks/theirs", "/volumes/external"):
        try:
            up.Up(Recorder([existing]), project).create_resources()
        except CtlError as err:  # the other one is missing
            engine.sent.append(str(err))
    for name, service in project.services.items():
        engine.sent.append(replicas_of(service))
        try:
            steps.create_container(name, service, steps.body_of(name, service, [service.get("container_name"), name]))
        except CtlError as err:
            engine.sent.append(str(err))
        if "build" in service:
            with patch.object(build, "read_agent", lambda name: (name, "socket")):
                engine.sent.append(build.request_of(project, name, service, build.Build()))
        for kind in ("post_start", "pre_stop"):
            run_hooks(engine, type("Container", (), {"id": kind, "name": kind}), service, kind)
    return engine.sent


def remove(value, shape, path):
    """Remove the key at ``path`` wherever it is below ``value``; return whether there was one."""
    if isinstance(shape, tuple):
        return remove(value, shape[1], path)
    if isinstance(shape, list) or "*" in shape:
        inner, items = (shape[0], value) if isinstance(shape, list) else (shape["*"], value.values())
        return any([remove(item, inner, path) for item in items])  # noqa: C419 (each call has an effect)
    if path[0] not in value:
        return False
    return remove(value[path[0]], shape[path[0]], path[1:]) if path[1:] else value.pop(path[0]) is not None


def keys_without_effect(project, table, result_of):
    expected = result_of(project)
    unused = set()
    for section, words in table.implemented.items():
        for key in supported_keys.parse_table(words):
            model = project.model | {section: copy.deepcopy(project.model[section])}
            assert remove(model[section], FILE[section], key.split(".")), f"add {section} {key} to every_key.yaml"
            try:
                if result_of(replace(project, model=model)) == expected:
                    unused.add(key)
            except KeyError, TypeError, CtlError:  # the key is required
                pass
    return unused


@pytest.mark.slow
def test_every_key_that_up_lists_changes_its_requests(every_key, monkeypatch):
    monkeypatch.setattr(
        "knarr.ctl.projects.engine.containers.execute", lambda engine, *request: engine.sent.append(request)
    )
    linked = type("Container", (), {"name": "db-1"})
    monkeypatch.setattr(up.Up, "_containers", lambda steps, name: [linked])
    unused = keys_without_effect(every_key, supported_keys.UP, requests_of)
    assert unused == READ_WHILE_RUNNING.keys()
    for key, module in READ_WHILE_RUNNING.items():
        assert f'"{key.rpartition(".")[2]}"' in Path(module.__file__).read_text()


def test_every_key_that_convert_lists_changes_its_manifests(every_key, monkeypatch):
    convert.Conversion(every_key)  # once with validation
    monkeypatch.setattr(convert, "validation_errors", lambda manifest: "")
    assert (
        keys_without_effect(every_key, supported_keys.CONVERT, lambda project: convert.Conversion(project).objects)
        == set()
    )


@pytest.mark.parametrize("table", [supported_keys.UP, supported_keys.CONVERT])
def test_the_tables_name_only_keys_of_the_file(table):
    for section in ("services", *RESOURCES):
        known = defaultdict(bool, supported_keys.keys_of_section(section))
        assert supported_keys.parse_table(table.no_action.get(section, "")).keys() <= known.keys()
        assert [key for key in supported_keys.parse_table(table.implemented[section]) if not known[key]] == []


def test_nested_keys_are_named_and_extensions_are_not(project):
    service = project("""
        services:
          a:
            build: {cache_from: [a], sbom: false, provenance: true, x-a: b}
            deploy: {mode: replicated, placement: {constraints: [a]}, resources: {reservations: {cpus: 1}}}
            networks: {default: {ipv4_address: 10.0.0.2, x-a: b}}
            ports: [{target: 80, name: web}]
            pull_policy: daily
    """).services["a"]
    assert supported_keys.UP.unsupported("services", service) == [
        *("build.cache_from", "build.provenance=true", "deploy.placement", "deploy.resources.reservations.cpus"),
        "pull_policy=daily",
    ]
    assert supported_keys.CONVERT.unsupported("services", service) == [
        *("deploy.placement", "networks.ipv4_address", "ports.name", "pull_policy=daily")
    ]


def test_up_warns_about_keys_that_are_unsupported_in_combination(project, capsys):
    loaded = project("""
        services:
          warned:
            image: a
            network_mode: host
            mac_address: "02:00:00:00:00:01"
            secrets: [{source: key, mode: 0400}]
            deploy: {restart_policy: {max_attempts: 2}}
          other: {image: a, networks: [theirs]}
        networks: {theirs: {external: true, internal: true}}
        secrets: {key: {file: key, template_driver: golang}}
    """)
    steps = up.Up(Recorder(), loaded)
    steps.create_resources()
    steps.body_of("warned", loaded.services["warned"], [])
    assert re.findall(r"Warning: (.*?):.*unsupported keys: (.*)", capsys.readouterr().err) == [
        ('network "theirs"', "internal of an external network"),
        ('secret "key"', "template_driver"),
        (
            'service "warned"',
            "secrets.mode of a file, mac_address with network_mode, deploy.restart_policy.max_attempts without "
            "on-failure",
        ),
    ]


def test_the_default_bridge_takes_a_mac_address(project):
    loaded = project("services: {a: {image: a, network_mode: bridge, mac_address: '02:00:00:00:00:01'}}")
    endpoints = container_body(loaded, "a", loaded.services["a"], ["a"])["NetworkingConfig"]["EndpointsConfig"]
    assert endpoints == {"bridge": {"MacAddress": "02:00:00:00:00:01"}}


@pytest.mark.parametrize(
    "fields",
    [
        "healthcheck: {command: a}",
        "devices: [{source: /dev/a, permission: r}]",
        "ulimits: {nofile: {soft: 1, hard: 1, other: 1}}",
        "volumes: ['./a:/a:readonly']",
        "volumes: ['./a:/a:z,RO']",
    ],
)
def test_a_misspelled_key_or_restriction_is_refused(project, fields):
    with pytest.raises(CtlError, match=r"unknown field|write ro"):
        project(f"services: {{a: {{image: a, {fields}}}}}")


def test_the_loader_warns_about_keys_that_no_command_uses(project, warnings):
    project("services: {a: {image: a, volumes: ['./a:/a:cached,noexec']}}\nmodels: {a: {model: b}}")
    assert ["noexec" in warnings[0], "models" in warnings[1], len(warnings)] == [True, True, 2]


def test_convert_names_the_keys_of_resources_and_the_options_that_it_omits(project):
    text = """
        services:
          a:
            image: a
            tmpfs: ["/run:size=1m,noexec"]
            volumes: [data:/a, {type: image, source: b, target: /b}]
            security_opt: [seccomp=unconfined]
        volumes: {data: {driver_opts: {type: nfs}}}
    """
    assert sorted(convert.Conversion(project(text)).notes) == [
        "a: omitted: the mount of type image at /b",
        "a: omitted: the option noexec of the tmpfs /run",
        "a: omitted: the security_opt seccomp=unconfined",
        "volume data: omitted: driver_opts",
    ]


def test_convert_keeps_restrictions_or_fails(every_key, project):
    objects = convert.Conversion(every_key).objects
    [container] = objects["Deployment", "app"]["spec"]["template"]["spec"]["containers"]
    assert container["securityContext"]["allowPrivilegeEscalation"] is False
    policies = {name: manifest["spec"] for (kind, name), manifest in objects.items() if kind == "NetworkPolicy"}
    confined = {name for name, spec in policies.items() if "Egress" in spec["policyTypes"]}
    assert confined == {"db", "worker"} and policies["db"].keys() == {"podSelector", "policyTypes"}
    assert policies["worker"]["egress"][0]["to"][0]["podSelector"]["matchExpressions"][0]["values"] == ["app", "worker"]
    with pytest.raises(CtlError, match="cannot translate the security_opt seccomp=strict"):
        convert.Conversion(project("services: {a: {image: a, security_opt: [seccomp=strict.json]}}"))
