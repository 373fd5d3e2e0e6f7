"""The table of system calls, and the rule that handlers do not know which kind of container they serve."""

import ast
import inspect
import re
from pathlib import Path

import pytest

from knarr.cri_runtime.id_emulation.kernel import KernelIpc, KernelProcesses
from knarr.cri_runtime.id_emulation.mounts import Mounts
from knarr.cri_runtime.linux import seccomp_profiles
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.cri_runtime.ptrace_isolation.files import UnionFiles
from knarr.cri_runtime.ptrace_isolation.ipc import IpcObjects
from knarr.cri_runtime.ptrace_isolation.messages import MessagingSockets
from knarr.cri_runtime.ptrace_isolation.paths import UnionPaths
from knarr.cri_runtime.ptrace_isolation.process_limits import ProcessLimits
from knarr.cri_runtime.ptrace_isolation.processes import TracedProcesses
from knarr.cri_runtime.syscalls import table
from knarr.cri_runtime.syscalls.handlers import attributes


class _Thread:
    def __init__(self, **parts):
        vars(self).update(parts)


@pytest.mark.parametrize(
    ("calls", "thread"),
    [
        (table.WITH_NAMESPACES_32, _Thread(processes=KernelProcesses(Mounts(0, {}, []), KernelIpc(), print))),
        (
            table.WITH_PTRACE | table.WITH_PROCESS_LIMIT | table.WHILE_DEBUGGING,
            _Thread(
                paths=UnionPaths,
                files=UnionFiles,
                processes=TracedProcesses({}, IpcObjects(""), ProcessLimits),
                sockets=MessagingSockets,
            ),
        ),
    ],
    ids=["namespaces", "ptrace"],
)
def test_every_row_that_names_a_method_finds_it(calls, thread):
    finders = [inspect.getclosurevars(call.handler).nonlocals.get("find") for call in calls.values()]
    methods = [find(thread) for find in finders if find]
    assert len(methods) > 10
    assert all(map(callable, methods))


def test_a_call_of_both_kinds_of_container_has_one_handler():
    shared = table.WITH_NAMESPACES.keys() & table.WITH_PTRACE.keys()
    different = {name for name in shared if table.WITH_NAMESPACES[name].handler is not table.WITH_PTRACE[name].handler}
    assert different == table._OF_NAMESPACES.keys()  # which fail without namespaces


def test_no_intercepted_call_is_also_harmless():
    assert not table.WITH_PTRACE.keys() & set(table.HARMLESS.split())


def test_the_example_in_the_readme_is_the_real_handler():
    text = Path(table.__file__).with_name("README.md").read_text()
    example = re.findall(r"```python\n(def .*?)```", text, re.DOTALL)[0]
    assert ast.dump(ast.parse(example)) == ast.dump(ast.parse(inspect.getsource(attributes.truncate)))


MISSING = {
    "epoll_ctl_old epoll_wait_old": "Linux has never implemented them",
    "fanotify_mark": "the profile refuses fanotify_init, which creates the descriptor for this call",
    "getxattrat listxattrat removexattrat setxattrat": "they are new in Linux 6.13, and callers use the older calls",
    "landlock_add_rule landlock_create_ruleset landlock_restrict_self": "the tracer's changes would bypass the rules",
    "listmount statmount name_to_handle_at": "they would describe the host's mounts",
    "lsm_get_self_attr lsm_list_modules lsm_set_self_attr": "they would describe the host's security modules",
    "openat2": "the kernel cannot apply its restrictions to a merged file tree, and callers fall back to openat",
}


def test_each_call_of_dockers_default_profile_works_with_ptrace_or_has_a_reason():
    allowed = set(seccomp_profiles.ALWAYS.split()) & numbers_of("x86_64").keys()
    assert allowed - table.WITH_PTRACE.keys() - set(table.HARMLESS.split()) == set(" ".join(MISSING).split())
