"""The cause and the next step that ``ctl dev`` shows for a failure."""

import pytest

from knarr.ctl.dev.display.summary import summary_lines
from knarr.ctl.dev.targets.remedies import advise_on_build, advise_on_crash, explain_unserved
from knarr.ctl.dev.targets.status import ServiceStatus, State
from knarr.ctl.projects.watch.builder import Build
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass

CRASH = "Pod web-82tbrlxbsp-d5h59 is crash-looping: container web exited with code 1"


@pytest.mark.parametrize(
    ("log", "advice"),
    [
        (["getaddrinfo ENOTFOUND db.default.svc"], "db.default.svc does not resolve. Add that service"),
        (['could not translate host name "db.shop.test" to address'], "db.shop.test does not resolve"),
        (["dial tcp: lookup db.test on 10.96.0.10:53: no such host"], "db.test does not resolve"),
        (["sh: 1: nodemon: not found", "npm ERR! code ELIFECYCLE"], "'npm install'"),
        (["Error: Cannot find module 'express'"], "'npm install'"),
        (["sh: gunicorn: not found"], "no program gunicorn"),
        (["KeyError: 'DATABASE_URL'"], "Set the variable DATABASE_URL"),
    ],
)
def test_a_known_cause_has_a_next_step(log, advice):
    assert advice in advise_on_crash(log)


def test_a_server_that_exits_successfully_should_run_in_the_foreground():
    assert "in the foreground" in advise_on_crash([], has_succeeded=True)


@pytest.mark.parametrize("line", ["Error: Cannot find module './app'", "KeyError: 'name'", "ZeroDivisionError"])
def test_an_unknown_cause_gets_no_guess(line):
    assert not advise_on_crash([line])
    assert not advise_on_build(line)


def test_a_build_names_the_variable_that_it_lacks():
    assert "variable API_KEY" in advise_on_build("Error: set the API_KEY environment variable")


def test_a_base_image_of_a_private_registry_can_be_replaced():
    error = "Dockerfile:4: {0}: no such local image, and {0}: registry does not respond"
    assert advise_on_build(error.format("hub.shop.test/python:3")).endswith(
        "ctl image tag IMAGE hub.shop.test/python:3"
    )
    assert not advise_on_build(error.format("python:3.13"))


def test_the_status_line_begins_with_the_cause():
    status = ServiceStatus("web")
    status.fail(f"{CRASH}\n  - a reason", brief="KeyError: 'A'")
    assert summary_lines([status], 80, 1) == ["1 web  failed     KeyError: 'A'"]
    status.wait("waiting for db")
    assert summary_lines([status], 80, 1) == ["1 web  starting   waiting for db"]
    status.fail("It was deleted.\n  - a reason")
    assert summary_lines([status], 80, 1) == ["1 web  failed     It was deleted."]


def test_the_status_line_of_a_build_has_no_directory():
    error = f"Step 1\nerror: /home/{'a' * 80}/Dockerfile:2: no file"
    status = ServiceStatus("web", State.FAILED, error=error, build=Build(error=error))
    assert summary_lines([status], 80, 1) == ["1 web  failed     error: Dockerfile:2: no file"]


@pytest.mark.parametrize(("space", "count"), [(2, 2), (3, 3), (9, 4)])
def test_a_long_cause_continues_on_the_spare_lines(space, count):
    statuses = [ServiceStatus(name, State.FAILED, error="word " * 20 + "end") for name in "ab"]
    lines = summary_lines(statuses, 80, space)
    assert len(lines) == count
    assert lines[-1].endswith("end")


@pytest.mark.parametrize(
    ("controller", "addresses", "is_unserved"),
    [("a.test/b", [], True), ("a.test/b", [{"ip": "10.0.0.1"}], False), ("knarr.dev/ingress", [], False)],
)
def test_a_class_is_unserved_only_if_its_controller_has_given_no_address(controller, addresses, is_unserved):
    ingress = Ingress(spec={"ingressClassName": "nginx"}, status={"loadBalancer": {"ingress": addresses}})
    classes = [IngressClass(metadata={"name": "nginx"}, spec={"controller": controller})]
    assert ("ingressClassName: knarr" in explain_unserved(ingress, classes)) == is_unserved
