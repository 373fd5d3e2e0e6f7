"""The top-level names such as ``control`` lead to knarr's packages, unless anything else has the name.

Each test runs in a checkout, and in the directory tree of a wheel. tests/e2e/test_installation.py installs a real one.
"""

import runpy
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from knarr.installation.aliases import PACKAGES, full_name

PROJECT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def wheel_tree(tmp_path_factory):
    site = tmp_path_factory.mktemp("site")
    build = runpy.run_path(str(PROJECT / "tools/build_py.py"))
    shutil.copytree(PROJECT / "knarr", site / "knarr", ignore=shutil.ignore_patterns(*PACKAGES, "__pycache__"))
    for name in PACKAGES:
        build["copy_package"](name, site)
        build["write_stand_in"](name, site)
    return [site, site / build["STAND_INS"]]


@pytest.fixture(params=["checkout", pytest.param("wheel", marks=pytest.mark.slow)])
def python(request, tmp_path):
    """Runs Python in tmp_path. Its directory ``later`` comes after knarr on the path."""
    installed = [PROJECT] if request.param == "checkout" else request.getfixturevalue("wheel_tree")
    path = ":".join(map(str, [*installed, tmp_path / "later"]))

    def run(*arguments, dependencies=False):
        variables = {"PYTHONPATH": f"{path}:{sysconfig.get_path('purelib')}" if dependencies else path}
        command = [sys.executable, "-S", *arguments]
        result = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr
        return result.stdout.strip()

    return run


def write(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def test_both_names_lead_to_one_module(python):
    code = """if True:
        import pickle
        import control.api.errors
        from ctl.lib import errors
        from protos.k8s.core_v1_pb2 import Pod
        import knarr.control.api.errors, knarr.protos.k8s.core_v1_pb2
        assert control.api.errors is knarr.control.api.errors and errors.CtlError is knarr.CtlError
        assert Pod is knarr.protos.k8s.core_v1_pb2.Pod and pickle.loads(pickle.dumps(Pod())) == Pod()
        print(errors.__name__, errors.__spec__.name)
    """
    assert python("-c", code, dependencies=True) == "knarr.ctl.lib.errors knarr.ctl.lib.errors"


def test_a_missing_module_is_reported_by_the_name_that_was_asked_for(python):
    assert python("-c", "try: import proxy.absent\nexcept ImportError as err: print(err.name)") == "proxy.absent"


def test_the_data_files_of_a_package_are_found(python):
    code = "from importlib.resources import files; print(files('protos').joinpath('etcd/rpc.proto').is_file())"
    assert python("-c", code) == "True"


@pytest.mark.parametrize("module", ["ctl", "control.envtest"])
def test_a_stored_module_name_runs(python, module):
    assert "usage" in python("-P", "-m", module, "--help", dependencies=True).lower()


@pytest.mark.parametrize("place", [".", "later"])
@pytest.mark.parametrize("file", ["proxy.py", "proxy/__init__.py", "proxy/mine.py", "proxy/v1/mine.py"])
def test_another_module_of_that_name_is_not_hidden(python, tmp_path, place, file):
    write(tmp_path / place / file, "print('mine')")
    module = file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    code = f"""if True:
        import {module}, knarr.proxy.planning
        try:
            import proxy.planning
        except ImportError:
            print("only mine")
    """
    assert python("-c", code) == "mine\nonly mine"


def test_the_module_of_an_import_hook_is_not_hidden(python, tmp_path):
    """setuptools installs a project in editable mode in this way."""
    write(tmp_path / "elsewhere/control.py", "print('mine')")
    code = """if True:
        import sys
        from importlib.machinery import PathFinder
        class Finder:
            def find_spec(name, path=None, target=None):
                return PathFinder.find_spec(name, ["elsewhere"])
        sys.meta_path.append(Finder)
        import control
    """
    assert python("-c", code) == "mine"


def test_an_error_in_the_other_module_is_raised_each_time(python, tmp_path):
    write(tmp_path / "later/ctl.py", "raise KeyError")
    assert python("-c", "for _ in 1, 2:\n try: import ctl\n except KeyError: print('failed')") == "failed\nfailed"


@pytest.mark.parametrize("file", ["protos/orders.proto", "protos/k8s/__pycache__/old.cpython-311-pytest-8.4.2.pyc"])
def test_a_directory_without_code_keeps_its_files_and_hides_nothing(python, tmp_path, file):
    write(tmp_path / file)
    code = "import protos.k8s; print(protos.k8s.__name__, *protos.__path__)"
    assert python("-c", code) == f"knarr.protos.k8s {tmp_path}/protos"


@pytest.mark.slow
def test_knarr_works_where_a_project_has_all_the_names(python, tmp_path):
    for name in PACKAGES:
        write(tmp_path / name / "__init__.py", "raise SystemExit('the project was imported')")
    code = "from knarr import Client, Cluster, TemporaryCluster; import knarr.proxy.serve, knarr.raftstore.replicated"
    python("-c", code, dependencies=True)
    assert python("-m", "knarr.ctl", "version", "--client", dependencies=True).startswith("Client Version")


def test_only_the_names_of_knarr_are_completed():
    names = ["proxy.worker", "ctl", "knarr.ctl", "proxyless", "--proxy"]
    assert [*map(full_name, names)] == ["knarr.proxy.worker", "knarr.ctl", "knarr.ctl", "proxyless", "--proxy"]
