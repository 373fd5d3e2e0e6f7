"""A database that keeps its files in a build context does not trigger rebuilds."""

import pytest

from knarr.ctl.projects.watch.rules import rules_of


@pytest.mark.parametrize(
    ("settings", "is_rebuilt"),
    [
        ("image: postgres, volumes: ['./files:/var/lib/postgresql/data']", False),
        ("image: postgres, volumes: ['./files:/pg'], environment: {PGDATA: /pg}", False),
        ("image: mysql, volumes: ['./files:/var/lib/mysql/'], profiles: [other]", False),
        ("image: 'redis:7', volumes: ['./files:/data']", False),
        ("image: 'redis:7', volumes: ['.:/data']", True),
        ("image: nginx, volumes: ['./files:/data']", True),
        ("image: postgres, volumes: ['./files:/docker-entrypoint-initdb.d']", True),
    ],
)
def test_only_the_files_of_a_database_are_not_watched(project, settings, is_rebuilt):
    loaded = project(f"services: {{web: {{build: .}}, db: {{{settings}}}}}")
    rules = rules_of(loaded, print)
    assert any(rule.concerns(loaded.directory / "app.py") for rule in rules)
    assert any(rule.concerns(loaded.directory / "files/table") for rule in rules) == is_rebuilt
