"""``python call_tracer.py LIST ARGUMENT...``: run pytest, and find the modules whose functions no test calls.

LIST is a JSON file with the paths of modules. Those that are called are removed from it. Calls in other processes are
not seen. For a module without functions, its import counts.
"""

import inspect
import json
import re
import sys
import threading
from functools import cache
from pathlib import Path
from types import FrameType

import pytest


def main(list_file: Path, arguments: list[str]) -> int:
    uncalled = set(json.loads(list_file.read_text()))
    only_data = {name for name in uncalled if not re.search(r"\bdef \w+\(", Path(name).read_text())}
    resolve = cache(lambda name: str(Path(name).resolve()))  # the checkout's path may have links

    def trace(frame: FrameType, *_: object) -> None:
        code = frame.f_code
        name = resolve(code.co_filename)
        if name in uncalled:
            is_function = code.co_flags & inspect.CO_OPTIMIZED and not code.co_name.startswith("<")
            if is_function or name in only_data:
                uncalled.discard(name)
        elif not uncalled:
            sys.settrace(None)

    class Plugin:
        def pytest_runtest_setup(self) -> None:
            sys.settrace(trace)  # a RecursionError in an earlier test has removed it

    threading.settrace(trace)
    sys.settrace(trace)
    status = pytest.main(arguments, plugins=[Plugin()])
    sys.settrace(None)
    list_file.write_text(json.dumps(sorted(uncalled)))
    return status


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2:]))
