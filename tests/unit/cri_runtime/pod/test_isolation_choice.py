"""What changes in a process when its ``main`` chooses ptrace."""

import os
import subprocess
import sys

from knarr.linux.privileges import PRIVILEGES
from knarr.linux.ptrace_mode import PTRACE_VARIABLE

PROGRAM = r"""
import sys
from knarr.cri_runtime.pod.isolation import isolation, use_ptrace
from knarr.linux import resolver
from knarr.linux.layer_formats import layer_format
from knarr.linux.privileges import PRIVILEGES

resolver.read = lambda path: "nameserver 127.0.0.1\nnameserver 127.0.0.53\nnameserver 192.0.2.1\n"
print(PRIVILEGES.uids == int(sys.argv[1]))
for _ in range(2):
    print(isolation().name, layer_format().is_overlay, *resolver.servers(isolation().resolv_conf().text))
    use_ptrace()
print(PRIVILEGES.has_one_id, isolation().is_permitted())
"""


def test_the_variable_changes_nothing_until_main_acts_on_it():
    environment = {**os.environ, PTRACE_VARIABLE: "1"}
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, str(PRIVILEGES.uids)], env=environment, text=True)
    assert output.splitlines() == [
        "True",
        "namespaces True 192.0.2.1",
        "ptrace False 127.0.0.53 192.0.2.1",
        "True True",
    ]
