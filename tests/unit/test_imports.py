"""There are no import cycles, counting imports inside functions and those for the type checker."""

from graphlib import TopologicalSorter

import grimp
import pytest

PACKAGES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")


@pytest.mark.slow
def test_no_modules_import_each_other() -> None:
    graph = grimp.build_graph("knarr", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    TopologicalSorter(imports).prepare()  # raises CycleError, which names the modules of a cycle
