"""The questions of ``ctl dev``: what it asks in a terminal, remembers, and lists without one."""

import io
import json
import re
import shutil
import stat
import sys
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from support.dev_plans import deployed, plan_of, pod, write

from knarr.ctl.dev import prompts
from knarr.ctl.dev.first_run.answers import Answers, Choices, path_of, write_answers
from knarr.ctl.dev.first_run.interview import Interview, create_file
from knarr.ctl.dev.plan.needs import find_needs
from knarr.ctl.dev.project.application import load_application, load_compose_project
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.examples import ask_to_create, find_example
from knarr.ctl.dev.project.questions import option_for, short_labels
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects import cluster

PULLED = "services: {web: {image: me/shop}, db: {image: postgres}}"
SECRET = "services: {web: {image: a, environment: {A: '${DB_PASSWORD:?}'}}}"
NAMESPACE = "{apiVersion: v1, kind: Namespace, metadata: {name: a}}"
CHART = {
    "chart/Chart.yaml": "{apiVersion: v2, name: shop, version: 1.0.0}",
    "chart/templates/a.yaml": pod("web", "IMAGE").replace("IMAGE", "{{ .Values.image.repository }}:1"),
    "chart/values.yaml": "image: {repository: shop}",
}


@pytest.fixture(autouse=True)
def shop(tmp_path, monkeypatch):
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "shop"


@pytest.fixture
def run(monkeypatch, shop):
    """Run the questions with these lines as the input, which must all be read. None stands for no terminal.

    ``is_ready`` is whether the services then become ready, or None if nothing is deployed.
    """

    def run(lines, asks_again=False, check_needs=lambda plan: [], is_ready=True, **flags):
        monkeypatch.chdir(shop)
        monkeypatch.setattr(prompts, "has_terminal", lambda: lines is not None)
        monkeypatch.setattr(prompts, "_without_echo", nullcontext)
        monkeypatch.setattr(sys, "stdin", io.StringIO("".join(f"{line}\n" for line in lines or ())))
        interview = Interview(Selection(**flags), None, asks_again)
        interview.complete(is_final=True)
        interview.ask_for_values(check_needs)
        assert not sys.stdin.read()
        if is_ready is not None:
            interview.remember(is_ready)
        return interview.selection

    return run


def builds(selection):
    services = load_application(selection, Path.cwd(), set()).project.services
    return sorted(name for name, service in services.items() if "build" in service)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("files", "lines", "command", "built"),
    [
        ({"docker/a.yml": PULLED, "docker/b.yml": PULLED}, ["7", "2"], "ctl dev -f docker/b.yml", []),
        (
            {"compose.yml": "services: {a: {image: a, profiles: [x]}, b: {build: ., profiles: [y]}}"},
            ["2"],
            "ctl dev --profile y",
            ["b"],
        ),
        ({"Dockerfile": "", "a.yaml": pod("a", "x", "y")}, ["2"], "ctl dev --image y=Dockerfile", ["y"]),
        (
            {"k8s/a.yaml": pod("a", "x", "y"), "front/Dockerfile": "", "back/Dockerfile": ""},
            ["1", "2"],
            "ctl dev --image x=back/Dockerfile --image y=front/Dockerfile",
            ["x", "y"],
        ),
        (
            {"k8s/a.yaml": pod("a", "api", "y"), "api/Dockerfile": "", "front/Dockerfile": ""},
            [""],
            "ctl dev --image api=api/Dockerfile --image y=front/Dockerfile",
            ["api", "y"],
        ),
        (
            {"k8s/db.yaml": pod("db", "mysql"), "ops/api.yaml": pod("api"), "api/Dockerfile": ""},
            [""],
            "ctl dev -f k8s -f ops",
            ["api"],
        ),
        ({"compose.yml": PULLED, "Dockerfile": ""}, [""], "ctl dev --image me/shop=Dockerfile", ["web"]),
        (
            {"compose.yml": PULLED, "docker-compose.dev.yml": "services: {web: {build: .}}"},
            [""],
            "ctl dev -f compose.yml -f docker-compose.dev.yml",
            ["web"],
        ),
        (
            {"compose.yml": "services: {web: {build: .}}", "compose.dev.yml": "services: {web: {command: a}}"},
            [""],
            "ctl dev -f compose.yml -f compose.dev.yml",
            ["web"],
        ),
        (
            {"issuer.yaml": "{apiVersion: v1, kind: Secret, metadata: {name: a}}", "ops/a.yaml": pod("a")},
            [""],
            "ctl dev -f ops",
            [],
        ),
        ({"skaffold.yaml": "apiVersion: skaffold/v3\nbiuld: {}", "ops/a.yaml": pod("a")}, [""], "ctl dev -f ops", []),
        (
            {"compose.yml": "services: {web: {build: .}, db: {image: db}, proxy: {image: nginx}}"}
            | {"compose.dev.yml": "services: {web: {build: .}, db: {image: db}}"},
            [""],
            "ctl dev -f compose.dev.yml",
            ["web"],
        ),
        (
            {"a/k8s/a.yaml": pod("a"), "a/Dockerfile": "", "b/k8s/a.yaml": pod("a"), "b/Dockerfile": ""},
            ["2"],
            "cd b && ctl dev -f k8s",
            ["a"],
        ),
    ],
)
def test_an_answer_is_applied_printed_and_remembered(run, capsys, files, lines, command, built):
    write(files)
    assert builds(run(lines)) == built
    assert f"The same without questions: {command}\n" in capsys.readouterr().err
    for later in ([], None):
        assert builds(run(later)) == built
        assert command in capsys.readouterr().err


def services_in(*directories):
    files = {f"src/{name}/Dockerfile": "" for name in directories}
    return files | {f"k8s/{name}.yaml": pod(name, f"me/{name}") for name in ("billing", "stock")}


def dockerfiles(selection):
    services = load_application(selection, Path.cwd(), set()).project.services
    return {name: Path(service["build"]["context"]).name for name, service in services.items()}


def test_enter_chooses_the_dockerfile_whose_name_is_closest(run):
    write(services_in("billing-service", "stock-service"))
    assert dockerfiles(run(["", ""])) == {"billing": "billing-service", "stock": "stock-service"}


@pytest.mark.parametrize(
    "files",
    [
        services_in("one", "two"),
        services_in("billing-and-stock", "two"),
        {"docker/a.yml": PULLED, "docker/b.yml": PULLED},
        {"compose.prod.yml": PULLED, "k8s/prod/a.yaml": pod("a")},
        {"charts/a/Chart.yaml": "", "charts/b/Chart.yaml": ""},
        {"Dockerfile": "", "a.yaml": pod("a", "x", "y")},
        {"compose.yml": "services: {a: {image: a, profiles: [x]}, b: {build: ., profiles: [y]}}"},
        {"compose.yml": "services: [", "k8s/a.yaml": pod("a")},
    ],
)
def test_enter_chooses_nothing_if_no_answer_is_the_likeliest(run, capsys, files):
    write(files)
    with pytest.raises(CtlError, match="the input ended"):
        run([""])
    assert "Number: Type a number" in capsys.readouterr().err


def test_the_answer_for_a_placeholder_keeps_the_other_builds(run):
    write({"k8s/a.yaml": pod("a", "api", "<IMAGE>"), "api/Dockerfile": "", "front/Dockerfile": ""})
    assert builds(run(["2"])) == ["api", "front"]


@pytest.mark.needs("helm")
def test_a_placeholder_that_an_answer_builds_is_not_renamed(run):
    write(CHART | {"chart/values.yaml": "image: {repository: <NAME>}", "a/Dockerfile": "", "b/Dockerfile": ""})
    assert builds(run(["2"])) == ["b"]


@pytest.mark.needs("helm")
def test_a_chart_without_default_values_offers_those_of_its_environments(run, capsys):
    files = dict(CHART)
    files["chart/values-dev.yaml"] = files.pop("chart/values.yaml")
    write(files | {"Dockerfile": ""})
    assert builds(run([""])) == ["shop"]
    assert "ctl dev --values chart/values-dev.yaml\n" in capsys.readouterr().err


def test_the_directory_of_an_invalid_manifest_is_no_alternative_to_it(run, capsys):
    write({"deployment.yaml": pod("a").replace("Pod", "Deployment"), "Dockerfile": ""})
    run([])
    assert "-f ." not in capsys.readouterr().err


def test_a_dockerfile_is_not_offered_for_a_database(run):
    write({"Dockerfile": "", "k8s/a.yaml": pod("a", "postgres", "redis")})
    assert not builds(run([]))


def test_a_choice_is_remembered_only_once_it_has_worked(run):
    write({"ops/a/k.yaml": pod("a", "x", "y"), "ops/b/k.yaml": pod("a"), "Dockerfile": ""})
    run(["1", "2"], is_ready=None)
    run(["1", "2"], is_ready=False)
    assert builds(run(["1"])) == ["x"]
    assert builds(run([], is_ready=False)) == builds(run([])) == ["x"]


def test_the_other_candidates_are_offered_if_the_chosen_one_has_an_error(run):
    write({"ops/a/k.yaml": pod("a").replace('"spec"', '"oops": 1, "spec"'), "ops/b/k.yaml": pod("a")})
    assert run(["1", ""]).files == ["ops/b"]


def test_a_menu_does_not_return_to_files_that_have_failed(run, capsys):
    write(
        {f"ops/{name}/k.yaml": pod("a").replace('"spec"', '"oops": 1, "spec"') for name in "ab"}
        | {"ops/c/k.yaml": pod("a")}
    )
    assert run(["1", "1", "1"]).files == ["ops/c"]


def test_it_asks_if_several_sets_of_files_build_the_project(run, capsys):
    write({"Dockerfile": "", "k8s/a.yaml": pod("web"), "docker/compose.yml": "services: {web: {build: ..}}"})
    assert not run(None).files
    assert "also build the project:\n  ctl dev -f docker/compose.yml\n" in capsys.readouterr().err
    assert run([""]).files == run([]).files == ["k8s"]
    assert run(["2"], asks_again=True).files == ["docker/compose.yml"]


def test_long_commands_in_a_menu_show_only_how_they_differ(run, capsys):
    images = [f"registry.example.com/a-long-path/of-the-team/{name}" for name in ("api", "web")]
    dockerfiles = {f"{name}/Dockerfile": "" for name in ("api", "web", "x", "y")}
    write({"k8s/a.yaml": pod("a", *images, "<IMAGE>"), **dockerfiles})
    assert builds(run(["4"])) == ["api", "web", "y"]
    assert "  3) build <IMAGE> from x/Dockerfile\n  4) build <IMAGE> from y/Dockerfile\n" in capsys.readouterr().err


def test_a_choice_without_workloads_comes_with_the_other_candidates(run, capsys):
    write({"k8s/kustomization.yaml": "resources: [a.yaml]", "k8s/a.yaml": NAMESPACE, "ops/a.yaml": pod("a")})
    run(None)
    assert [line for line in capsys.readouterr().err.splitlines() if "ctl dev" in line] == ["  ctl dev -f ops"]


def test_without_a_terminal_the_other_candidates_are_listed(run, capsys):
    write({"k8s/a.yaml": pod("a").replace("Pod", "Pd"), "ops/a.yaml": pod("a")})
    run(None)
    assert capsys.readouterr().err == "If the directory k8s cannot be fixed, the project also has:\n  ctl dev -f ops\n"


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({f"cluster/{name}/a.yaml": pod(name) for name in ("api", "db")}, ["cluster/api", "cluster/db"]),
        ({"k8s/a.yaml": NAMESPACE, "k8s/api/a.yaml": pod("api")}, ["k8s", "k8s/api"]),
    ],
)
def test_directories_with_one_tier_each_run_together(run, files, expected):
    write(files)
    assert run([""]).files == expected


@pytest.mark.parametrize("name", ["Tiltfile", "devspace.yaml"])
def test_the_file_of_another_tool_is_mentioned_first(run, capsys, name):
    write({name: "", "Dockerfile": ""})
    with pytest.raises(CtlError):
        run(None)
    assert capsys.readouterr().err.startswith(f"This project has a {name}")


def test_the_word_helm_in_an_error_does_not_prevent_an_offer(run):
    write({"skaffold.yaml": "apiVersion: skaffold/v3\nuse helm here: {}", "ops/a.yaml": pod("a")})
    assert run([""]).files == ["ops"]


def test_a_chart_that_cannot_be_rendered_is_left_to_the_real_load(run, monkeypatch):
    monkeypatch.setenv("PATH", "")
    config = {"apiVersion": "skaffold/v4beta6", "kind": "Config"}
    config["deploy"] = {"helm": {"releases": [{"name": "shop", "chartPath": "chart"}]}}
    write(CHART | {"skaffold.yaml": json.dumps(config), "ops/a.yaml": pod("a")})
    assert not run([]).files


def test_a_project_that_needs_nothing_gets_no_question_and_no_file(run, capsys, shop):
    write({"compose.yml": "services: {web: {build: ., command: '${OPTIONAL}'}}", "Dockerfile": ""})
    run([])
    assert not capsys.readouterr().err and not path_of(shop).exists()


@pytest.mark.parametrize(("mounted", "is_offered"), [("src/app.py", False), ("src/nginx.conf", True)])
def test_it_says_first_that_no_service_runs_the_checkout(run, capsys, mounted, is_offered):
    write({"compose.yml": "services: {web: {image: me/shop, volumes: ['./src:/app']}}", mounted: "", "Dockerfile": ""})
    run(None)
    message = capsys.readouterr().err
    assert message.startswith("No service would run the code") == ("--image me/shop=" in message) == is_offered


def test_a_refused_offer_is_made_again_only_on_request(run):
    write({"compose.yml": PULLED, "Dockerfile": ""})
    assert builds(run(["2"])) == builds(run([])) == []
    assert builds(run(["1"], asks_again=True)) == ["web"]


def test_answers_do_not_apply_to_other_flags(run):
    write({"docker/a.yml": PULLED, "docker/b.yml": PULLED})
    run(["1"])
    assert run([], files=["docker/b.yml"]).files == ["docker/b.yml"]


def test_a_variable_is_private_and_has_the_lowest_precedence(run, capsys, shop):
    def value():
        return load_compose_project(run([]), shop, set()).services["web"]["environment"]["A"]

    write({"compose.yml": SECRET})
    run(["hunter 2$x"])
    assert value() == "hunter 2$x"
    message = capsys.readouterr().err
    assert "DB_PASSWORD=... ctl dev" in message and "hunter" not in message
    assert stat.S_IMODE(path_of(shop).stat().st_mode) == 0o600 and [*shop.iterdir()] == [shop / "compose.yml"]
    write({".env": "\ufeffDB_PASSWORD=mine\r\n"})
    assert value() == "mine"


def test_another_directory_at_the_same_path_gets_no_answers(run, shop):
    write({"compose.yml": SECRET})
    run(["hunter2"])
    shutil.copytree(shop.rename(shop.with_name("old")), shop)
    with pytest.raises(CtlError, match="DB_PASSWORD"):
        run(None)


@pytest.mark.parametrize(("text", "message"), [("{", "DB_PASSWORD"), ('{"version": 2}', "a newer version of knarr")])
def test_unreadable_answers_are_not_used(run, shop, text, message):
    write({"compose.yml": SECRET, str(path_of(shop)): text})
    with pytest.raises(CtlError, match=message):
        run(None)


def test_one_message_lists_everything_that_is_missing(run):
    web = {"image": "a", "env_file": ["web.env", "db.env"], "ports": ["${PORT}:${PORT}"], "command": "${OPTIONAL}"}
    web["environment"] = {"A": "${FIRST:?ask Ann}", "B": "${SECOND?}", "C": "${IN_EXAMPLE:?}"}
    write({"compose.yml": json.dumps({"services": {"web": web}}), "env-example": "IN_EXAMPLE=1", "web.env.dist": ""})
    with pytest.raises(CtlError) as error:
        run(None)
    remedies = ["cp env-example .env", "cp web.env.dist web.env", "touch db.env", "FIRST", "SECOND", "PORT"]
    lines = str(error.value).splitlines()[1:]
    assert [next(remedy for remedy in remedies if remedy in line) for line in lines] == remedies


@pytest.mark.parametrize(("lines", "value", "is_copied"), [([""], "example", True), (["n", "typed"], "typed", False)])
def test_an_example_is_copied_only_with_consent(run, shop, lines, value, is_copied):
    write({"compose.yml": SECRET, ".env.example": "DB_PASSWORD=example"})
    project = load_compose_project(run(lines), shop, set())
    assert project.services["web"]["environment"]["A"] == value and (shop / ".env").exists() == is_copied


def test_a_copy_never_replaces_a_file(shop):
    write({".env.example": "theirs"})
    question = ask_to_create(shop / ".env")
    write({".env": "mine"})
    create_file(question)
    assert (shop / ".env").read_text() == "mine"


@pytest.mark.parametrize(
    ("name", "others", "example"),
    [
        (".env", "env-example-document .example.env .env.test", ".example.env"),
        (".env", ".env.dev .env.local.example .env.sample", ".env.sample"),
        (".env", ".env.development .envrc", ".env.development"),
        (".env.dev", ".env.dev-sample .env.example", ".env.dev-sample"),
        (".env.local", ".env.example", ".env.example"),
        (".env", ".env.production.example db.env.example", None),
        ("db.env", ".env.example", None),
    ],
)
def test_an_example_may_have_any_usual_name(shop, name, others, example):
    write(dict.fromkeys(others.split(), ""))
    assert find_example(shop / name) == (example and shop / example)


@pytest.mark.parametrize(
    ("compose", "reason"),
    [
        ("services: {web: {build: ., image: web, env_file: .env}}", "Compose"),
        ("services: {web: {build: ., image: web, environment: ['A=${A:?}']}}", "Compose"),
        ("services: {web: {build: {context: ., args: ['A=${A:?}']}, image: web}}", "only image"),
        ("services: {web: {build: ., image: 'web:${TAG:?}'}}", "only image"),
        ("services: [", "only image"),
    ],
)
def test_a_compose_file_does_not_block_manifests(compose, reason):
    plan = plan_of({"compose.yml": compose, "k8s/a.yaml": pod("web"), "Dockerfile": ""}, files=["k8s"])
    assert reason in plan["build"][0]["reason"]
    assert any("is not used for the builds" in line for line in plan["messages"]) == (reason != "Compose")


def test_only_the_selected_services_need_their_env_files():
    files = {"compose.yml": "services: {a: {image: a}, b: {image: b, env_file: b.env}, c: {image: c, depends_on: [b]}}"}
    assert "a" in deployed(plan_of(files, services=["a"]))
    with pytest.raises(CtlError, match=r"b\.env is missing"):
        plan_of({}, services=["c"])


@pytest.mark.parametrize("image", ["<REGISTRY>/<NAME>:1", "${IMAGE}", "YOUR_NAME/app:{{TAG}}"])
def test_a_placeholder_is_replaced_by_a_build_or_refused(image):
    with pytest.raises(CtlError, match="is a placeholder"):
        plan_of({"k8s/a.yaml": pod("a", image)})
    plan = plan_of({"Dockerfile": ""})
    assert plan["deploy"][0]["images"] == ["shop:dev"] and "is a placeholder" in plan["messages"][0]


@pytest.mark.needs("helm")
def test_a_chart_asks_for_its_required_values_and_builds_its_placeholder(run, capsys):
    required = [f'{key}: {{{{ required "set it" .Values.db.{key} | quote }}}}' for key in ("password", "user")]
    template = "\n  ".join(["apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata:", *required])
    values = "{image: {repository: <REGISTRY>/<NAME>}, db: {}}"
    write(CHART | {"chart/values.yaml": values, "chart/templates/b.yaml": template, "Dockerfile": ""})
    with pytest.raises(CtlError, match=r"(?s)--set db\.password=VALUE.*--set db\.user=VALUE"):
        run(None)
    documents = load_application(run(["1,2\\", "007"]), Path.cwd(), set()).documents
    assert documents[0]["data"] == {"password": "1,2\\", "user": "007"}
    assert "ctl dev --set db.password=... --set db.user=...\n" in capsys.readouterr().err
    assert builds(run([])) == ["shop"]


@pytest.mark.needs("helm")
def test_a_chart_asks_for_a_placeholder_that_nothing_builds(run):
    write(CHART | {"chart/values.yaml": "image: {repository: <NAME>}"})
    assert "redis:1" in str(load_application(run(["redis"]), Path.cwd(), set()).documents)


def test_missing_values_are_asked_once_and_only_a_password_is_generated(run, capsys, shop):
    def values(lines):
        return run(lines, check_needs=lambda plan: find_needs(plan, {})).object_values

    document = json.loads(pod("web", "redis"))
    references = [{"secretKeyRef": {"name": "db", "key": key}} for key in ("password", "token")]
    container = document["spec"]["containers"][0]
    container["env"] = [{"name": "A", "valueFrom": item} for item in references]
    container["envFrom"] = [{"configMapRef": {"name": "env"}}]
    write(
        {"k8s/a.yaml": json.dumps(document), "k8s/b.yaml": "{apiVersion: a.test/v1, kind: Note, metadata: {name: a}}"}
    )
    assert values(None) == {}
    [password] = values(["", "", ""])["secret/db -n default"].values()  # it is kept although the token is skipped
    answered = values(["hunter2", "A=1", "A", "1", ""])
    assert answered == {
        "secret/db -n default": {"password": password, "token": "hunter2"},
        "configmap/env -n default": {"A": "1"},
    }
    assert len(password) == 32 and values([]) == values(None) == answered
    assert not re.search(f"hunter2|{password}", capsys.readouterr().err)


def values_in(run, namespaces, lines):
    """The answer that each namespace gets, if the project has a pod in each that reads the Secret db."""
    document = json.loads(pod("web", "redis"))
    document["spec"]["containers"][0]["env"] = [
        {"name": "A", "valueFrom": {"secretKeyRef": {"name": "db", "key": "url"}}}
    ]
    pods = [document | {"metadata": {"name": "web", "namespace": name}} for name in namespaces]
    write({"k8s/a.yaml": "\n---\n".join(map(json.dumps, pods))})
    values = run(lines, check_needs=lambda plan: find_needs(plan, {})).object_values
    return [values.get(f"secret/db -n {name}", {}).get("url") for name in namespaces]


def test_each_namespace_has_its_own_answers(run):
    assert values_in(run, ["a", "b"], ["first", "second"]) == ["first", "second"]
    assert values_in(run, ["b", "c"], None) == ["second", None]


def test_an_answer_that_was_stored_without_a_namespace_serves_only_one(run, shop):
    write_answers(shop, Answers(object_values={"secret/db": {"url": "old"}}))
    assert values_in(run, ["a", "b"], None) == [None, None]
    assert values_in(run, ["a"], None) == ["old"]
    assert values_in(run, ["b"], None) == [None]
    assert values_in(run, ["a", "b"], ["new"]) == ["old", "new"]


def test_the_answers_of_an_earlier_release_are_used(run, shop):
    write({"compose.yml": SECRET})
    run(["hunter2"])
    stored = json.loads(path_of(shop).read_text())
    del stored["object_values"]
    path_of(shop).write_text(json.dumps(stored))
    assert run(None).variables == {"DB_PASSWORD": "hunter2"}


@pytest.mark.parametrize(
    ("files", "dockerfile", "context", "ports"),
    [
        ({"Dockerfile": "EXPOSE 80", "README.md": "docker run -p 1:2 a", "db/Dockerfile": ""}, ".", ".", (8080, 80)),
        ({"Dockerfile": "", "readme.md": "`docker run -dp 127.0.0.1:81:5000 a`"}, ".", ".", (5000, 5000)),
        ({"Dockerfile": 'CMD ["uvicorn", "--port", "8001"]', "README/a": ""}, ".", ".", (8001, 8001)),
        ({"Docker/Dockerfile": "FROM a\nCOPY a.py /", "Docker/a.py": ""}, "Docker", "Docker", (8080, 8080)),
        ({"docker/Dockerfile": "FROM a\nCOPY a.py /\nCMD a -b 0.0.0.0:9000", "a.py": ""}, "docker", ".", (9000, 9000)),
    ],
)
def test_a_lone_dockerfile_gets_a_compose_file(run, shop, files, dockerfile, context, ports):
    write(files)
    service = load_compose_project(run([""]), shop, set()).services["app"]
    build = service["build"]
    assert Path(build["context"]) == shop / context
    assert Path(build["context"], build.get("dockerfile", "Dockerfile")) == shop / dockerfile / "Dockerfile"
    assert [(int(port["published"]), port["target"]) for port in service["ports"]] == [ports]


@pytest.mark.parametrize("lines", [None, ["n"]])
def test_a_compose_file_is_not_created_without_consent(run, shop, lines):
    write({"Dockerfile": "EXPOSE 3000"})
    with pytest.raises(CtlError, match=r"echo 'services: .*3000:3000.*' > compose.yaml"):
        run(lines)
    assert not (shop / "compose.yaml").exists()


def test_no_compose_file_is_offered_for_one_of_several_dockerfiles(run, shop):
    write({"api/Dockerfile": "", "web/Dockerfile": ""})
    with pytest.raises(CtlError, match="specify its manifests"):
        run([])


def test_the_broken_manifest_of_a_skaffold_file_is_no_alternative(run, capsys):
    skaffold = "{apiVersion: skaffold/v4beta1, kind: Config, manifests: {rawYaml: [k8s/a.yaml]}}"
    broken = pod("a", "x").replace("v1", "v1beta1", 1)
    write({"skaffold.yaml": skaffold, "k8s/a.yaml": broken, "ops/a.yaml": pod("a", "x"), "Dockerfile": ""})
    run(None, is_ready=None)
    assert capsys.readouterr().err.endswith("the project also has:\n  ctl dev -f ops\n")


def parts_in(*directories):
    """Return a workload and a Dockerfile for each directory, such as k8s/api or api/k8s."""
    files = {}
    for directory in directories:
        home = directory.removeprefix("k8s/").removesuffix("/k8s")
        files |= {f"{directory}/a.yaml": pod(Path(home).name), f"{home}/Dockerfile": ""}
    return files


SPREAD = parts_in("k8s/api", "k8s/web", "mocks/bank/k8s", "mocks/post/k8s")
WITH_DATABASE = {"k8s/db.yaml": pod("db", "mysql")}


def objects_of(selection):
    return " ".join(
        sorted(item["metadata"]["name"] for item in load_application(selection, Path.cwd(), set()).documents)
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("files", "lines", "names"),
    [
        (SPREAD | {"k8s/a.yaml": NAMESPACE, ".git/HEAD": ""}, [""], "a api bank post web"),
        (SPREAD | {".git/HEAD": ""}, [], "api bank post web"),
        (SPREAD, [""], "api bank post web"),
        (SPREAD | WITH_DATABASE, [""], "api bank db post web"),
        (parts_in("api/k8s") | {"k8s/a.yaml": NAMESPACE}, [""], "a api"),
        (parts_in("api", "web") | WITH_DATABASE, [""], "api db web"),
        (WITH_DATABASE | {"k8s/setup/a.yaml": NAMESPACE}, [""], "a db"),
        (WITH_DATABASE | {"k8s/a.yaml": NAMESPACE, "k8s/x/a.yaml": NAMESPACE, "k8s/x/b.yaml": pod("b")}, ["2"], "a db"),
        (WITH_DATABASE | {"k8s/prod/a.yaml": pod("a"), "examples/k8s/a.yaml": pod("b")}, [], "db"),
        (WITH_DATABASE | {"k8s/blue/a.yaml": pod("a"), "k8s/green/a.yaml": pod("a")}, [], "db"),
        (WITH_DATABASE | {"deploy/db/a.yaml": pod("db"), "deploy/more/a.yaml": pod("a")}, [], "db"),
        (WITH_DATABASE | {"k8s/argo/a.yaml": "{apiVersion: a.test/v1, kind: A, metadata: {name: a}}"}, [], "db"),
    ],
)
def test_enter_deploys_every_part_but_no_alternative(run, files, lines, names):
    write(files)
    assert objects_of(run(lines)) == names
    assert objects_of(run([])) == names


def test_a_stored_choice_of_some_directories_is_not_extended(run, shop):
    write(SPREAD)
    write_answers(shop, Answers({"": Choices([("-f", "k8s/api")])}))
    assert objects_of(run([])) == "api"


def test_a_refusal_that_was_stored_with_an_earlier_prompt_still_counts(run, shop):
    write({"compose.yml": PULLED, "Dockerfile": ""})
    prompt = "No service would run the code of this directory, so your edits would have no effect. What should run?"
    write_answers(shop, Answers({"": Choices(refused=[prompt])}))
    assert not run([]).images


def test_short_labels_have_whole_paths():
    options = [
        option_for(("-f", "k8s"), ("-f", "x" * 70)),
        option_for(("cd", "a"), ("-f", "k8s")),
        option_for(("cd", "b"), ("-f", ".")),
    ]
    assert short_labels(options)[1:] == ["deploy a/k8s", "deploy b"]


@pytest.mark.parametrize("files", [{"compose.yml": "services: {logs: {image: a}}"}, {"a.yaml": pod("logs")}])
def test_a_subcommand_gets_its_flag_unless_it_is_a_service(run, files):
    write(files)
    with pytest.raises(CtlError, match="run: ctl dev --down"):
        run(None, services=["down"])
    assert run(None, services=["logs"]).services == ["logs"]


def test_all_missing_helm_files_of_a_skaffold_project_are_listed(run):
    release = "{name: a, chartPath: chart, valuesFiles: [mine.yaml], setFiles: {key: a.pem}}"
    write(CHART | {"skaffold.yaml": f"{{apiVersion: skaffold/v3, deploy: {{helm: {{releases: [{release}]}}}}}}"})
    with pytest.raises(CtlError, match=r"(?s)skaffold.yaml passes it.*touch mine.yaml.*touch a.pem"):
        run(None)


@pytest.mark.parametrize("section", ["requires: [{path: gone}]", "manifests: {kustomize: {paths: [gone]}}"])
def test_another_missing_path_is_traced_to_skaffolds_file(section):
    write({"skaffold.yaml": f"{{apiVersion: skaffold/v3, {section}}}"})
    with pytest.raises(CtlError, match=r"skaffold.yaml: .*gone.*correct the path"):
        objects_of(Selection())


@pytest.mark.parametrize(
    ("is_terminal", "is_verbose", "is_quiet"), [(True, False, True), (True, True, False), (False, False, False)]
)
def test_the_cluster_starts_quietly_only_in_a_terminal(monkeypatch, is_terminal, is_verbose, is_quiet):
    started = Mock(return_value=SimpleNamespace(returncode=0))
    monkeypatch.setattr(cluster.subprocess, "run", started)
    monkeypatch.setattr(cluster.os, "isatty", lambda _: is_terminal)
    monkeypatch.setattr("knarr.ctl.local.host.rootless.isolation.uses_ptrace", lambda *_: False)
    cluster.start_cluster(Mock(), is_verbose)
    assert ("--quiet" in started.call_args.args[0]) == is_quiet
