"""A pod's supervisor and its children cannot import a module after they have changed their root or entered Landlock."""

import json
import subprocess
import sys
from pathlib import Path

LIST_FILES = """
import json, sys
import knarr.cri_runtime.shim.zygote, knarr.cri_runtime.ptrace_isolation.pod
print(json.dumps([module.__file__ for name, module in sys.modules.items() if name.startswith("knarr.")]))
"""


def test_the_supervisor_avoids_the_methods_of_exit_stack_that_import_inspect():
    files = json.loads(subprocess.check_output([sys.executable, "-c", LIST_FILES]))
    assert len(files) > 50
    texts = {name: Path(name).read_text() for name in files if name}
    assert not [name for name, text in texts.items() if ".enter_context(" in text or "stack.push(" in text]
