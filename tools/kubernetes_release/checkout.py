"""Find the packages and the release number in a checkout of Kubernetes."""

import re
from pathlib import Path

from tools.kubernetes_release.go_source import Declaration, Package


class Checkout:
    """A checkout of kubernetes/kubernetes."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.modules = {path.name: path for path in root.glob("staging/src/k8s.io/*")}
        if "component-base" not in self.modules:
            raise SystemExit(f"error: {root} is not a checkout of kubernetes/kubernetes")
        self.release = _find(r'DefaultKubeBinaryVersion = "(.+)"', self.path("component-base/version/base.go"))
        self._packages: dict[str, Package] = {}

    def path(self, name: str) -> Path:
        """Return the location of a path below ``k8s.io``, such as ``api/core/v1``."""
        module, _, rest = name.partition("/")
        return self.modules[module] / rest

    def package(self, name: str) -> Package:
        if name not in self._packages:
            self._packages[name] = Package(self.path(name))
        return self._packages[name]

    def resolve(self, package: Package, type_name: str) -> tuple[Package, str, Declaration | None]:
        """Return the package, name and declaration (None if it is built in) of a type that ``package`` uses."""
        alias, _, name = type_name.rpartition(".")
        if alias in package.imports:
            package = self.package(package.imports[alias])
        return package, name, package.types.get(name)

    def literal(self, package: Package, value: str) -> str:
        """Return the quoted string that ``value`` evaluates to, where ``value`` may be the name of a constant."""
        while not value.startswith('"'):
            package, name, _ = self.resolve(package, value)
            value = package.constants[name]
        return value


def _find(pattern: str, path: Path) -> str:
    if match := re.search(pattern, path.read_text("utf-8")):
        return match[1]
    raise SystemExit(f"error: nothing in {path} matches {pattern}")
