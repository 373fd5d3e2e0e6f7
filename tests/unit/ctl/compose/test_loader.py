"""How the files of a project are found, read, merged and checked. The expected values are those of docker compose."""

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.commands import split_command
from knarr.ctl.projects.compose.loader import Options, load


def app(fields):
    return f"services:\n  app: {{image: a, {fields}}}\n"


def port(target, published=None, protocol="tcp", **fields):
    return {"mode": "ingress", "target": target, "protocol": protocol, **fields} | (
        {"published": published} if published else {}
    )


@pytest.mark.parametrize(
    ("field", "text", "expected"),
    [
        ("command", "sh -c 'echo $$A b'", ["sh", "-c", "echo $A b"]),
        ("command", "echo a # b", ["echo", "a"]),
        ("entrypoint", '""', []),
        (
            "environment",
            "{A: yes, B: true, C: 1.50, D: 22:22, E: ~}",
            {"A": "yes", "B": "true", "C": "1.5", "D": "22:22", "E": None},
        ),
        ("environment", "[A=b=c, HOME]", {"A": "b=c", "HOME": "/home/me"}),
        ("ports", "[80, 22:22, '[::1]::53/UDP']", [port(80), port(22, "22"), port(53, None, "udp", host_ip="::1")]),
        ("ports", "['1-2:3-4', '5-9:7']", [port(3, "1"), port(4, "2"), port(7, "5-9")]),
        ("restart", "no", "no"),
        ("mem_limit", "1.5G", "1610612736"),
        ("privileged", "${P:-true}", True),
        ("healthcheck", "{test: exit 0, interval: 90s}", {"test": ["CMD-SHELL", "exit 0"], "interval": "1m30s"}),
        ("extra_hosts", "['a:::1', b=1.2.3.4]", ["a=::1", "b=1.2.3.4"]),
        ("volumes", "[/anonymous/]", [{"type": "volume", "target": "/anonymous", "volume": {}}]),
    ],
)
def test_short_syntax_is_expanded(project, field, text, expected):
    loaded = project(f"services:\n  app:\n    image: a\n    {field}: {text}\n", environment={"HOME": "/home/me"})
    assert loaded.services["app"][field] == expected


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (app("enviroment: {}"), "unknown field services.app.enviroment: did you mean environment"),
        (app("command: echo\u00a0a"), "no-break space"),
        (app("ports: [{target: 1, published: http}]"), "a number or a range"),
        (app("env_file: [{required: false}]"), "needs a path"),
        (app("ports: 80"), "services.app.ports must be a list"),
        (app("ports: ['80:99999']"), "ports must be 1 to 65535"),
        (app("ports: ['1-3:4-5']"), "ranges differ"),
        (app("environment: [A: b]"), "quote it if it contains"),
        (app("volumes: [data:/d]"), "undefined volume data"),
        (app("volumes: [./a: /b]"), "no space after the colon"),
        (app("networks: [lan]"), "undefined network lan"),
        (app("secrets: [key]"), "undefined secret key"),
        (app("depends_on: [db]"), 'undefined service "db"'),
        (app("depends_on: [app]"), "cycle detected: app -> app"),
        (app("extends: app"), "circular reference"),
        (app("extends: base"), 'extends the service "base"'),
        (app("env_file: no.env"), "cannot read .*no.env"),
        (app("healthcheck: {interval: 5}"), "numbers with units"),
        (app("container_name: a, scale: 2"), "remove the name"),
        (app("user: '${U:?who}'"), "services.app.user: required variable U is missing a value: who"),
        ("services: {app: {image: '${UNSET}'}}", "neither an image nor a build"),
        ("services:\n\tapp: {}\n", "line 2 is indented with a tab"),
        ("services: {a: {image: a}, a: {image: b}}", "duplicate"),
        ("include: [compose.yaml]", "include cycle"),
        ("# nothing\n", "is empty"),
        ("- a\n", "must be a mapping"),
    ],
)
def test_an_invalid_file_is_reported(project, text, error):
    with pytest.raises(CtlError, match=error):
        project(text)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_from_windows_are_read(project, encoding):
    def encode(text):
        return text.replace("\n", "\r\n").encode(encoding)

    others = {".env": encode("TAG=1\n"), "a.env": encode("WORD=grüß\n")}
    service = project(encode("services:\n  app:\n    image: a:$TAG\n    env_file: a.env\n"), others).services["app"]
    assert (service["image"], service["environment"]) == ("a:1", {"WORD": "grüß"})


def test_the_environment_wins_over_env_files_and_the_field_over_both(project):
    others = {".env": "A=dot\nB=dot", "1.env": "C=1\nD=1\nE=$B", "2.env": "D=2"}
    text = app("env_file: [1.env, 2.env, {path: no.env, required: false}], environment: [A, B, C=own]")
    service = project(text, others, {"A": "shell"}).services["app"]
    assert service["environment"] == {"A": "shell", "B": "dot", "C": "own", "D": "2", "E": "dot"}


def test_a_variable_disables_the_default_env_file(project):
    text = app("user: '${A:-none}'")
    others = {".env": "A=dot"}
    disabled = {"COMPOSE_DISABLE_ENV_FILE": "1"}
    assert project(text, others, disabled).services["app"]["user"] == "none"
    assert project(text, others, disabled, env_files=[".env"]).services["app"]["user"] == "dot"


def test_the_name_comes_from_flag_variable_file_or_directory(project):
    text = "name: ${N:-file}\n" + app("user: $COMPOSE_PROJECT_NAME")
    assert project(app("")).name == "shop"
    assert project(text).services["app"]["user"] == "file"
    assert project(text, {".env": "COMPOSE_PROJECT_NAME=variable"}).name == "variable"
    assert project(text, project_name="flag").model["networks"]["default"]["name"] == "flag_default"
    with pytest.raises(CtlError, match="invalid project name"):
        project(text, project_name="My Shop")
    with pytest.raises(CtlError, match='from "магазин", which has no ASCII letters or digits: set one with -p'):
        project("name: магазин\n" + app(""), {".env": ""})


def test_the_files_are_found_from_a_subdirectory(project, tmp_path):
    project(app("user: $U"), {".env": "U=me", "compose.override.yml": "services: {app: {image: b}}", "src/a": ""})
    service = load(Options(), tmp_path / "shop/src", {}, pytest.fail).services["app"]
    assert (service["image"], service["user"]) == ("b", "me")


def test_a_later_file_merges_replaces_and_resets(project):
    first = app(
        "command: a b, environment: [A=1, B=1], ports: [1], expose: [1], dns: a, volumes: [/a:/x, /b:/y], user: u"
    )
    later = app(
        "command: c, environment: {B: 2}, ports: !override [2], expose: [1, 2], dns: !reset [], volumes: [/c:/x]"
    )
    service = project(first, {"b.yaml": later}, files=["compose.yaml", "b.yaml"]).services["app"]
    assert [(mount["source"], mount["target"]) for mount in service.pop("volumes")] == [("/c", "/x"), ("/b", "/y")]
    assert service == {
        "image": "a",
        "user": "u",
        "command": ["c"],
        "environment": {"A": "1", "B": "2"},
        "ports": [port(2)],
        "expose": ["1", "2"],
        "networks": {"default": {}},
    }


def test_a_name_that_is_also_a_field_is_merged_like_any_other(project):
    first = "services: {logging: {image: a, logging: {driver: a, options: {x: 1}}, environment: {command: 1}}}"
    later = "services: {logging: {logging: {driver: b}, environment: {test: 2}}}"
    service = project(first, {"compose.override.yaml": later}).services["logging"]
    assert (service["logging"], service["environment"]) == ({"driver": "b"}, {"command": "1", "test": "2"})


def test_paths_are_relative_to_the_extended_or_included_file(project, tmp_path):
    others = {
        "base/base.yaml": "services: {base: {build: ., env_file: a.env}}",
        "base/a.env": "A=1",
        "part/compose.yaml": "services: {part: {build: {}, environment: [P], volumes: [./d:/d]}}",
        "part/.env": "P=2",
    }
    services = project(
        "include: [part/compose.yaml]\n" + app("extends: {file: base/base.yaml, service: base}"), others
    ).services
    assert (services["app"]["build"]["context"], services["app"]["environment"]) == (
        f"{tmp_path}/shop/base",
        {"A": "1"},
    )
    assert (services["part"]["build"]["context"], services["part"]["environment"]) == (
        f"{tmp_path}/shop/part",
        {"P": "2"},
    )
    assert services["part"]["volumes"][0]["source"] == f"{tmp_path}/shop/part/d"


def test_services_that_share_an_anchor_do_not_share_changes(project):
    text = "x-a: &a {image: a, environment: {A: 1}}\nservices: {one: *a, two: {<<: *a, image: b}}"
    services = project(text, {"compose.override.yaml": "services: {one: {environment: {A: 2}}}"}).services
    assert [(service["image"], service["environment"]["A"]) for service in services.values()] == [
        ("a", "2"),
        ("b", "1"),
    ]


def test_profiles_and_dependencies_choose_the_services(project):
    text = """services:
      app: {image: a, links: [db], depends_on: {extra: {condition: service_started, required: false}}}
      db: {image: a}
      admin: {image: a, profiles: [debug], depends_on: [extra]}
      extra: {image: a, profiles: [debug]}
    """
    assert [*project(text).services] == ["app", "db"]
    assert (
        len(project(text, profiles=["debug"]).services)
        == len(project(text, {}, {"COMPOSE_PROFILES": "*"}).services)
        == 4
    )
    assert [*project(text).choose(["admin"]).services] == ["admin", "extra"]
    assert [*project(text).choose(["app"], with_dependencies=False).services] == ["app"]
    with pytest.raises(CtlError, match="no such service: web"):
        project(text).choose(["web"])


def test_an_override_file_may_have_only_comments(project):
    assert [*project("services: {a: {image: a}}", {"compose.override.yaml": "# none yet\n"}).services] == ["a"]


def test_an_alias_means_the_latest_definition_of_its_anchor(project):
    services = project("services: {a: &s {image: one}, b: *s, c: &s {image: two}, d: {<<: *s, tty: yes}}").services
    assert [service["image"] for service in services.values()] == ["one", "one", "two", "two"]


@pytest.mark.parametrize(
    ("flags", "image", "container"),
    [
        ({}, "shop-app", "shop-app-2"),
        ({"compatibility": True}, "shop_app", "shop_app_2"),
        ({"others": {".env": "COMPOSE_COMPATIBILITY=true"}}, "shop_app", "shop_app_2"),
    ],
)
def test_compatibility_joins_names_with_underscores(project, flags, image, container):
    loaded = project("services: {app: {build: .}}", **flags)
    assert (loaded.image_of("app"), loaded.container_name_of("app", 2)) == (image, container)


@pytest.mark.parametrize("kind", ["post_start", "pre_start", "pre_stop"])
@pytest.mark.parametrize(("command", "count"), [("a", 1), ("[a]", 2)])
def test_a_merge_drops_a_hook_only_if_it_is_written_the_same_way(project, kind, command, count):
    later = {"compose.override.yaml": f"services: {{app: {{{kind}: [{{command: {command}}}]}}}}"}
    hooks = project(app(f"{kind}: [{{command: a}}]"), later).services["app"][kind]
    assert [(type(hook), hook["command"]) for hook in hooks] == [(dict, ["a"])] * count


@pytest.mark.parametrize(("item", "value"), [("a.env", "b"), ("{path: a.env}", "b"), ("./a.env", "a")])
def test_a_merge_reads_an_env_file_again_if_its_path_is_written_differently(project, item, value):
    files = {"a.env": "X=a", "b.env": "X=b", "compose.override.yaml": f"services: {{app: {{env_file: [{item}]}}}}"}
    assert project(app("env_file: [a.env, b.env]"), files).services["app"]["environment"] == {"X": value}


def test_items_of_an_included_file_are_also_merged_as_they_are_written(project):
    files = {"sub/a.env": "X=a", "sub/b.env": "X=b"}
    files["sub/c.yaml"] = app("env_file: [a.env, b.env], pre_stop: [{command: a}]")
    text = "include: [sub/c.yaml]\n" + app("env_file: sub/a.env, pre_stop: [{command: a}]")
    service = project(text, files).services["app"]
    assert (service["environment"], service["pre_stop"]) == ({"X": "b"}, [{"command": ["a"]}])


@pytest.mark.parametrize("command", ["a`", "a`b c", "a'b", 'a"b', "`a'b`"])
def test_a_quote_that_opens_inside_a_word_must_be_closed(command):
    with pytest.raises(ValueError, match="is not closed"):
        split_command(command)
