"""A helper that declares the kinds of an API group, and fills in shared attributes such as the group and version."""

from typing import Any, NamedTuple

from knarr.control.api.kind import Kind


class Group(NamedTuple):
    """One version of a Kubernetes API group. The core group's name is empty."""

    name: str
    version: str = "v1"

    def kind(
        self,
        kind: str,
        plural: str,
        *,
        namespaced: bool,
        singular: str = "",
        short_names: str = "",
        subresources: str = "",
        categories: str = "",
        **parts: Any,
    ) -> Kind:
        """Declare a built-in kind in this group.

        Lists of names are space-separated, and ``parts`` is passed to Kind.
        """
        return Kind(
            group=self.name,
            version=self.version,
            kind=kind,
            plural=plural,
            singular=singular or kind.lower(),
            short_names=tuple(short_names.split()),
            namespaced=namespaced,
            package=f"k8s.io.api.{self.name.partition('.')[0] or 'core'}.{self.version}",
            subresources=tuple(subresources.split()),
            categories=tuple(categories.split()),
            **parts,
        )
