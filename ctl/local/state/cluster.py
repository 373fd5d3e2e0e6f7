"""Defines LocalCluster, which combines a cluster's file paths and its settings."""

from dataclasses import dataclass

from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings


@dataclass(frozen=True)
class LocalCluster:
    """This host's part of a cluster: where its files are, and what ``ctl up`` or ``ctl join`` chose for it."""

    layout: Layout
    settings: Settings

    @property
    def address_table(self) -> str:
        """The directory through which the components find pods and Services, or "" if the pods have namespaces."""
        return self.settings.isolation.address_table(self.layout)

    @property
    def lacking(self) -> str:
        """What the cluster would need so that the host reaches its nodes: "root", "namespaces" or nothing."""
        return self.settings.isolation.lacking(self.layout.rootless.exists())

    @classmethod
    def load(cls, layout: Layout) -> LocalCluster:
        """Read the stored settings of the cluster in ``layout``. Raises LocalClusterError."""
        return cls(layout, read_settings(layout))
