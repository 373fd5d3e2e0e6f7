"""How ``knarr.start`` reports failures, and what it leaves behind."""

import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest
import yaml
from support.waiting import until

from knarr import CtlError
from knarr.installation.portable import has_exited

pytestmark = pytest.mark.timeout(300)

SUITE = """
import sys, time

def test_exit(knarr):
    knarr.start("sh", "-c", "echo last $((1 + 1)) words; exit 3", fault="crash")
    time.sleep(9999)

def test_idle(knarr):
    knarr.start("sleep", "9999", fault="lose")

def test_report(knarr):
    script = 'for name in a b b; do "$0" -m knarr.ctl --kubeconfig "$1" create configmap $name; done; sleep 9999'
    knarr.start("sh", "-c", script, sys.executable, knarr.kubeconfig, fault="refuse")
    knarr.wait("configmap/b", "create")
    knarr.get("configmap/a")
"""


def test_pytest_fails_each_test_once_and_explains_why():
    Path("test_suite.py").write_text(SUITE)
    flags = ["--disable-plugin-autoload", "-p", "knarr.pytest_plugin", "--knarr-no-containers", "--junitxml=report"]
    output = subprocess.run([sys.executable, "-m", "pytest", *flags], capture_output=True, text=True).stdout
    assert " 3 failed in " in output
    exited, idle, report = (failure.text for failure in ElementTree.parse("report").iter("failure"))
    assert "exited unexpectedly with code 3\n  | last 2 words" in exited
    assert "no fault was injected" in idle
    diagnosis = report.partition("knarr: namespace test-report-")[2]
    assert diagnosis.splitlines()[1].startswith("Faults injected into sh -c ")
    assert "1. knarr refused the request to create configmaps/a in namespace test-report-" in report
    assert "2. knarr refused the request to create configmaps/b in" in report
    assert "\n3. " not in report


def test_an_exit_ends_a_wait_without_pytest(cluster):
    with pytest.raises(CtlError, match="exited unexpectedly with code 0"), cluster.namespace() as kit:
        kit.start("true")
        kit.wait("configmap/never", timeout=9999)


def test_stop_ends_the_children_too_and_is_no_failure(cluster):
    with cluster.namespace() as kit:
        program = kit.start("sh", "-c", "sleep 9999 & echo $!; wait")
        child = int(until(lambda: program.output))
        program.stop()
        assert has_exited(child)


def test_mistakes_are_explained(cluster):
    with cluster.namespace() as kit:
        with pytest.raises(CtlError, match="unknown fault 'loose': use None, 'refuse', 'lose', 'crash'"):
            kit.start("true", fault="loose")
        with pytest.raises(CtlError, match=r"cannot run \./absent: .*No such file"):
            kit.start("./absent")
        result = kit.run("test-fault", "lose", "--", "true")
        assert result.returncode == 1
        assert "no fault was injected" in result.stderr


def test_stuck_finalizers_are_reported_and_only_the_tests_objects_are_removed(cluster):
    def held(name, kind="Order", version="example.test/v1"):
        return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "finalizers": ["example.test/hold"]}}

    definition = yaml.safe_load(Path("crd.yaml").read_text())
    definition["spec"]["scope"] = "Cluster"
    with cluster.namespace() as other:
        other.apply(definition)
        other.apply(held("theirs"), wait=False)
        with pytest.raises(CtlError) as raised, cluster.namespace() as kit:
            kit.start("sleep", "9999")
            kit.apply(held("mine"), held("notes", "ConfigMap", "v1"), wait=False)
            kit.timeout = 0.2
        raised.match("Order mine still had the finalizer example.test/hold")
        raised.match("ConfigMap notes still had the finalizer example.test/hold")
        [left] = [order["metadata"] for order in other.get("orders")]
        assert (left["name"], left["finalizers"]) == ("theirs", ["example.test/hold"])
        assert "deletionTimestamp" not in left
        assert kit.namespace not in other.ctl("get", "namespaces")
