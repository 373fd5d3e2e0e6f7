"""A running process never loads a module of another version, and programs that import knarr keep their import mode."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from knarr.installation import imports, packages

UPGRADE_AT_START = """
import os, sys
from knarr.installation import imports
imports.RELEASE_FILE = sys.argv[1]
def upgrade():
    os.utime(imports.RELEASE_FILE, (1, 1))
"""
COMPONENT = """
from knarr.processes.process import run
async def serve():
    import knarr.formats.wildcards
    upgrade()
    import colorsys
    print("loaded", flush=True)
    import knarr.raftstore.limits
    print("mixed", flush=True)
run(serve())
"""
COMMAND = """
from knarr.ctl import main
def run(words, context_of):
    import knarr.formats.wildcards
    upgrade()
    print("loaded", flush=True)
    import knarr.raftstore.limits
    print("mixed", flush=True)
main.CTL.run = run
main.main()
"""
KEEPER = """
import json, runpy, socket, time
directory = sys.argv[2]
os.makedirs(f"{directory}/state/cri")
listener = socket.create_server(f"\\0{directory}"[:100], family=socket.AF_UNIX)
os.dup2(listener.fileno(), 0)
def sleep(seconds):
    upgrade()
    open(f"{directory}/stop", "w").close()
time.sleep = sleep
sys.argv[1:] = directory, json.dumps({"docker_images": directory, "owner": os.getpid()})
runpy.run_module("knarr.ctl.testkit.keeper_process", run_name="__main__")
print("mixed:", "knarr.ctl.testkit.images" in sys.modules)
"""
MODE = """
import sys
from knarr.ctl import main
main.CTL.run = lambda words, context_of: print(sys.get_lazy_imports())
main.main()
"""


def python(program: str, *words: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program, *words], capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(("program", "remedy"), [(COMPONENT, "it must restart"), (COMMAND, "run the command again")])
def test_a_process_ends_instead_of_loading_an_upgraded_module(tmp_path, program, remedy):
    result = python(UPGRADE_AT_START + program, shutil.copy(imports.RELEASE_FILE, tmp_path))
    assert (result.returncode, result.stdout) == (1, "loaded\n")
    assert result.stderr.startswith(imports.UPGRADED) and result.stderr.endswith(f"{remedy}\n")


def test_the_keeper_of_a_test_run_cleans_up_without_an_upgraded_module(tmp_path):
    result = python(UPGRADE_AT_START + KEEPER, shutil.copy(imports.RELEASE_FILE, tmp_path), tmp_path / "run")
    assert (result.returncode, result.stderr.strip()) == (0, "mixed: False"), result.stdout
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize(
    ("words", "mode"),
    [
        ("scale deployment/dev", "all"),
        ("--namespace=a compose up", "all"),
        ("dev --dry-run", "all"),
        ("dev", "normal"),
        ("-n get intercept web", "normal"),
        ("--state-dir=/a up --dry-run", "normal"),
    ],
)
def test_only_short_commands_that_keep_their_user_and_namespaces_are_lazy(words, mode):
    assert python(MODE, *words.split()).stdout == f"{mode}\n"


def test_a_program_that_imports_knarr_keeps_its_mode():
    program = """
import sys
import knarr.pytest_plugin, knarr.ctl.main
knarr.Cluster, knarr.TemporaryCluster, knarr.ctl.main.run(["--version"])
print(sys.get_lazy_imports(), sys.get_lazy_imports_filter(), "VersionCheck" in repr(sys.meta_path))
"""
    assert python(program).stdout.endswith("normal None False\n")


@pytest.mark.parametrize("package", ["shim", "ptrace_isolation"])
def test_a_zygote_has_loaded_all_of_its_modules(package):
    program = """
import os, runpy, sys, types
def report(frame, event, _):
    if event == "call" and frame.f_code.co_name == "main" and frame.f_code.co_filename.endswith("zygote.py"):
        modules = [module for name, module in sys.modules.items() if name.startswith("knarr.")]
        values = [value for module in modules for value in vars(module).values()]
        print(len(modules), *(value for value in values if isinstance(value, types.LazyImportType)), flush=True)
        os._exit(0)
sys.setprofile(report)
runpy.run_path(sys.argv[1], run_name="__main__")
"""
    count, _, pending = python(
        program, os.path.realpath(f"{packages.DIRECTORY}/cri_runtime/{package}")
    ).stdout.partition(" ")
    assert int(count) > 30 and "knarr" not in pending


def test_a_function_with_the_name_of_its_module_stays_a_function():
    program = """
from knarr.installation.imports import make_all_lazy
make_all_lazy()
import knarr.cri_runtime.cgroups
__import__("knarr.cri_runtime.cgroups.detect")
print(callable(knarr.cri_runtime.cgroups.detect))
"""
    assert python(program).stdout == "True\n"
