"""Suggested commands are valid, and keep the namespace and the cluster of the command that prints them."""

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.advice import parse_advice

from knarr.control.insight.docker_subject import Container
from knarr.control.insight.formatting import type_and_name
from knarr.ctl.client.advice import flags_repeated, for_cluster, for_engine, needs_other_host, suggest, why_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.target_flags import flags_read_by
from knarr.ctl.dev.plan.needs import Need, format_remedy
from knarr.ctl.dev.project.documents import Key
from knarr.ctl.dev.project.questions import format_command
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.main import run
from knarr.ctl.projects.origin import Origin
from knarr.ctl.projects.ownership import Mark, format_apart, format_take_over
from knarr.protos.k8s.core_v1_pb2 import Service

INSIGHT = Path(__file__).resolve().parents[3] / "control/insight"
SAMPLES = {
    r"namespace_flag\(.*|flag_for\(.*|flag": " -n shop",
    "argument": "deployment/web -n shop",
    r"(remedies\.)?as_patch.*|patch|data": "-p {}",
    "flags|server|values|arguments": "",
    "verb": "logs",
    "kind": "role",
    "create": "configmap",
    "placed": "1",
    "shares": "2",
    ".*": "x",
}
"""The text to put in place of the expressions in an f-string. The first pattern that matches applies."""
WITHOUT_NAMESPACE = re.compile(
    r" -A$|\b(nodes?|pv|namespaces|resourceslices|uncordon|\w+class(es)?)\b"
    r"|^ctl (get|delete) \{ref}"  # a webhook configuration
    r"|^ctl dev --reset"  # for a Docker container
    r"|^ctl (top pods|dev|logs \{pod.metadata.name})$"  # the flag is appended later
)


def find_templates(node: ast.AST) -> Iterator[tuple[str, str]]:
    """Yield each string in the source that is a command, both as it is written and with sample values."""
    if not isinstance(node, ast.JoinedStr | ast.Constant):
        for child in ast.iter_child_nodes(node):
            yield from find_templates(child)
        return
    template = command = ""
    for part in getattr(node, "values", [node]):
        if isinstance(part, ast.FormattedValue):
            source = ast.unparse(part.value)
            template += f"{{{source}}}"
            command += next(text for pattern, text in SAMPLES.items() if re.fullmatch(pattern, source))
        else:
            template += str(part.value)
            command += str(part.value)
    if template.startswith(("ctl ", "echo ", " && ctl ")):
        yield template, command.replace("logs --local", "set resources --local")


def test_every_command_in_the_source_is_valid_and_has_a_namespace() -> None:
    templates = [item for path in INSIGHT.rglob("*.py") for item in find_templates(ast.parse(path.read_text()))]
    assert len(templates) > 100
    unqualified = []
    for template, command in templates:
        context, *_ = parse_advice(command.replace("=PORT", "=80"))
        if "--namespace" in flags_read_by(context.command_path) and not context.namespace:
            unqualified.append(template)
    assert [text for text in unqualified if not WITHOUT_NAMESPACE.search(text) and "container/" not in text] == []


@pytest.fixture(autouse=True)
def kubeconfig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Select a kubeconfig for a cluster elsewhere, with the contexts "default" and "shop" for those namespaces."""
    contexts = [
        {"name": name, "context": {"cluster": "a", "user": "a", "namespace": name}} for name in ("default", "shop")
    ]
    config = {
        "current-context": "default",
        "contexts": contexts,
        "clusters": [{"name": "a", "cluster": {"server": "https://127.0.0.1:1"}}],
        "users": [{"name": "a", "user": {"token": "a"}}],
    }
    (tmp_path / "config").write_text(json.dumps(config))
    monkeypatch.delenv("KNARR_STATE_DIR")
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))


def context_of(flags: str) -> Context:
    return parse_advice(f"ctl why {flags}")[0]


@pytest.mark.parametrize(
    ("flags", "command", "completed"),
    [
        ("", "ctl logs a", "ctl logs a"),
        ("-n shop", "ctl get services -A", "ctl get services -A"),
        ("--context shop -n default", "ctl logs a", "ctl --context shop -n default logs a"),
        ("--context shop", "ctl logs a -n shop", "ctl --context shop logs a -n shop"),
        ("--context shop", "ctl status", "ctl status"),
        ("--cluster b", "ctl down && ctl up", "ctl --cluster b down && ctl --cluster b up"),
        ("--state-dir '/a b'", "ctl image ls", "ctl --state-dir '/a b' image ls"),
        ("--as ann", "echo '| ctl a' | ctl create -f -", "echo '| ctl a' | ctl --as ann create -f -"),
    ],
)
def test_a_command_gets_the_flags_that_it_needs(flags: str, command: str, completed: str) -> None:
    assert for_cluster(command, context_of(flags)) == completed
    assert parse_advice(completed)


def test_a_denied_user_is_not_the_one_to_grant_a_role() -> None:
    command = "ctl create rolebinding a --role=a"
    assert for_cluster(command, context_of("--as ann --as-group a"), keeps_user=False) == command


def test_commands_for_the_host_are_recognized_if_the_cluster_is_elsewhere() -> None:
    assert needs_other_host("ctl image prune", context_of("--context shop"))
    assert not needs_other_host("ctl top nodes", context_of("--context shop"))


def test_the_next_step_selects_one_object() -> None:
    target = type_and_name("serving.example.com/v1", "Service", "web")
    assert why_command(target, "shop", context_of("-n shop")) == "ctl why service.serving.example.com/web -n shop"
    assert why_command("container/db", "", context_of("--context shop")) == "ctl why container/db"


def test_a_compose_command_selects_the_project_of_its_container() -> None:
    labels = {"service": "db", "project": "b", "project.config_files": "/a/x.yml,/a/y.yml", "project.working_dir": "/a"}
    container = Container({"Config": {"Labels": {f"com.docker.compose.{key}": text for key, text in labels.items()}}})
    command = for_engine(container.compose("up -d"), context_of("--cluster c"))
    assert command == "ctl --cluster c compose -p b -f /a/x.yml -f /a/y.yml up -d db"
    assert parse_advice(command)


@pytest.mark.parametrize("flags", ["--cluster b", "--state-dir '/a b'", "--context shop"])
def test_the_commands_that_dev_suggests_keep_the_cluster(flags: str, tmp_path: Path) -> None:
    origin = Origin(tmp_path, "shop")
    key = Key("ServiceAccount", "shop", "web")
    with flags_repeated(context_of(f"{flags} -n other")):
        with pytest.raises(CtlError, match=f"ctl {flags} delete service/web -n shop"):
            Objects(None, "a", origin).refuse(Service(metadata={"name": "web", "namespace": "shop"}))
        assert format_command([], assignments=["A=b"]) == f"A=b ctl {flags} dev"
        take_over = format_take_over(Mark("a", "1:/a"), [])
        for command in (origin.purge_command, take_over, format_apart(origin, []), format_remedy(Need(key, key))):
            assert command.startswith(f"ctl {flags} ")
            assert parse_advice(command)[0].namespace != "other"
    assert origin.purge_command == "ctl dev --down --volumes -n shop"


def test_other_programs_get_the_environment_of_the_same_cluster() -> None:
    with flags_repeated(context_of("--cluster b")):
        assert suggest('eval "$(ctl env)" && helm list') == 'eval "$(ctl --cluster b env)" && helm list'


@pytest.mark.parametrize("command", ["dev --dry-run down", "compose --run-on pods ps"])
def test_dev_and_compose_repeat_their_flags(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "compose.yaml").write_text("services: {web: {image: a}}")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    with pytest.raises(CtlError, match=re.escape(f"ctl --state-dir {tmp_path}/state dev -")):
        run(["--state-dir", "state", *command.split()])
    assert suggest("ctl dev") == "ctl dev"
