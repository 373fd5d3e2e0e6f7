"""Which container or Service ``ctl url service/NAME`` refers to."""

from pathlib import Path

import pytest

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.ctl.client.urls.model import scheme_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.engine.containers import Container
from knarr.ctl.projects.origin import ORIGIN, project_id
from knarr.ctl.url.compose_services import select_container
from knarr.protos.k8s.core_v1_pb2 import Service


def container(directory, namespace):
    name = f"{directory}-{namespace}"
    marks = {PROJECT_LABEL: project_id(Path("/", directory), namespace), ORIGIN: f"1:/{directory}"}
    marks |= {labels.PROJECT: name, labels.SERVICE: "my_web"}
    return Container({"Id": name, "Names": [f"/{name}"], "State": "running", "Labels": marks})


CONTAINERS = [container("shop", "default"), container("shop", "copy"), container("blog", "default")]
OF_THE_USER = Service()
OF_ANOTHER_PROJECT = Service(metadata={"labels": {PROJECT_LABEL: "other"}})


@pytest.mark.parametrize(
    ("directory", "namespace", "service", "expected"),
    [
        ("/shop/app", "default", None, "shop-default"),
        ("/blog", "default", None, "blog-default"),
        ("/blog", "copy", None, "shop-copy"),
        ("/shop", "empty", None, None),
        ("/shop", "default", OF_THE_USER, None),
        ("/shop", "default", OF_ANOTHER_PROJECT, "shop-default"),
        ("/", "default", OF_ANOTHER_PROJECT, None),
    ],
)
def test_the_directory_and_the_namespace_select_the_project(directory, namespace, service, expected):
    selected = select_container(CONTAINERS, "my-web", Path(directory), namespace, service)
    assert (selected and selected.name) == expected


def test_no_project_is_guessed():
    with pytest.raises(CtlError, match="container/blog-default or container/shop-default"):
        select_container(CONTAINERS, "my_web", Path("/"), "default", None)


def test_the_name_of_a_port_takes_precedence_over_its_number():
    assert [scheme_of(6379), scheme_of(6379, "http"), scheme_of(1, "postgres")] == ["redis", "http", "postgresql"]
    assert scheme_of(8080, "tcp-8080", 80) == scheme_of(9121, "redis-exporter") == "http"
