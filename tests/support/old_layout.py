"""Gives the packages of an older commit today's names, such as ``knarr.ctl`` for its ``ctl``.

``releases.unpack`` copies this file into that commit's ``knarr``, so that today's ``ctl`` script and tests can run it.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec

PACKAGES = ("protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")


class Finder:
    def find_spec(self, name, path=None, target=None):
        top, _, old_name = name.partition(".")
        if top != "knarr" or old_name.partition(".")[0] not in PACKAGES:
            return None
        if (old := self._old_spec(name)) is None:
            return None
        return ModuleSpec(name, self, origin=old.origin, is_package=old.submodule_search_locations is not None)

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        sys.modules[module.__name__] = import_module(module.__name__.removeprefix("knarr."))

    def get_code(self, name):
        old = self._old_spec(name)
        return old.loader.get_code(old.name)

    def _old_spec(self, name):
        from importlib.util import find_spec

        return find_spec(name.removeprefix("knarr."))


sys.meta_path.insert(0, Finder())
