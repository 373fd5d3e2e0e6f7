"""A file that helm or kustomize reads has the size limit of those that ctl reads."""

import os
from pathlib import Path, PurePosixPath

import pytest

from knarr.ctl.client.objects.charts import NO_CLUSTER, Release, with_name
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.handed_files import is_ignored
from knarr.ctl.lib.kustomize.build import build
from knarr.ctl.lib.kustomize.external import PROGRAMS
from knarr.storage.user_files import BYTES_MAX


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    """The current directory, with programs that do nothing."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    for name in ("helm", *PROGRAMS):
        write(f"bin/{name}", "#!/bin/sh\n").chmod(0o755)
    write("chart/Chart.yaml", "{name: shop}")


def write(name, text="", size=None):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)
    if size:
        os.truncate(name, size)
    return Path(name)


def check(*flags, chart="chart"):
    with_name(Release(NO_CLUSTER, "default", "shop", flags, chart))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "flags"),
    [
        ("dev.yaml", ["--values=dev.yaml"]),
        ("dev.yaml", ["--values=missing.yaml,dev.yaml"]),
        ("dump", ["--set-file=a=dump,b=missing"]),
        ("chart/values.yaml", []),
        ("chart/.helmignore", []),
        ("chart/charts/db/files/dump", []),
        ("chart.tgz", []),
    ],
)
def test_helm_gets_no_file_above_the_limit(name, flags):
    chart = name if name.endswith(".tgz") else "chart"
    write(name, size=BYTES_MAX + 1)
    with pytest.raises(CtlError, match=f"^{name} is larger than 64 MiB"):
        check(*flags, chart=chart)


def test_helm_gets_no_endless_file():
    os.mkfifo("pipe")
    with pytest.raises(CtlError, match="pipe is a pipe"):
        check("--values=pipe")
    with pytest.raises(CtlError, match="/dev/zero is larger"):
        check("--values=/dev/zero")


def test_a_file_at_the_limit_and_those_that_helm_ignores_are_accepted():
    write("dev.yaml", size=BYTES_MAX)
    write("chart/.helmignore", "# data\n*.sql\ndata/\n")
    write("chart/db/dump.sql", size=BYTES_MAX + 1)
    write("chart/data/rows", size=BYTES_MAX + 1)
    Path("chart/loop").symlink_to(".")
    check("--values=dev.yaml", "--values=/dev/null", "--values=https://example.test/a.yaml")


@pytest.mark.parametrize(
    ("rule", "ignored"),
    [
        ("*.sql", "a.sql db/a.sql"),
        ("/*.sql", "a.sql"),
        ("db/*", "db/a.sql db/b"),
        ("b/", ""),
        ("[^a]", "db/b"),
        ("!*.sql", "db/b"),
    ],
)
def test_the_rules_of_helmignore(rule, ignored):
    names = [name for name in ("a.sql", "db/a.sql", "db/b") if is_ignored([rule], PurePosixPath(name), False)]
    assert names == ignored.split()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("base/dev.yaml", "helmCharts: [{name: db, valuesFile: dev.yaml}]"),
        ("base/dev.yaml", "helmCharts: [{name: db, additionalValuesFiles: [dev.yaml]}]"),
        ("base/charts/db/dump", "helmCharts: [{name: db}]"),
        ("base/charts/db-1.0/db/dump", "helmCharts: [{name: db, version: '1.0', repo: 'https://example.test'}]"),
        ("chart/dump", "{helmGlobals: {chartHome: ..}, helmCharts: [{name: chart}]}"),
        ("base/dump", "configMapGenerator: [{name: a, files: [key=dump]}]"),
        ("base/patch.yaml", "transformers: [plugin.yaml]"),
        ("base/all.yaml", "resources: [.., all.yaml]"),
    ],
)
def test_kustomize_gets_no_file_above_the_limit(name, text):
    write("kustomization.yaml", "{buildMetadata: [originAnnotations], resources: [base]}")
    write("base/kustomization.yaml", text)
    write("base/plugin.yaml", "{kind: PatchTransformer, path: patch.yaml}")
    write("base/charts/db/Chart.yaml")
    write("base/charts/db-1.0/db/Chart.yaml")
    write(name, size=BYTES_MAX + 1)
    with pytest.raises(CtlError, match=f"{name} is larger than 64 MiB"):
        build(Path())


def test_kustomize_runs_beside_a_large_file_that_it_does_not_read():
    write("kustomization.yaml", "helmCharts: [{name: dump, valuesInline: {path: /dev/zero}}]")
    write("dump", size=BYTES_MAX + 1)
    assert build(Path()) == ""
