"""Lists a ``ctl kind`` cluster's components in a file, so that the kubelets can show them as kube-system pods."""

from knarr.containers.component_records import ComponentRecord, render_records
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.storage.files import replace_file

POD_NAMES = {
    "store": "etcd",
    "apiserver": "kube-apiserver",
    "controllers": "kube-controller-manager",
    "scheduler": "kube-scheduler",
    "addons": "knarr-addons",
    "proxy": "",
}
"""The name of each component's mirror pod. The proxy has none, because it appears as coredns and kube-proxy."""


def write_component_records(cluster: LocalCluster) -> None:
    """Write the file that tells the kubelets which components to show as pods. Raises OSError."""
    layout = cluster.layout
    records = [
        ComponentRecord(
            name=component.name,
            command=component.argv,
            address=component.address,
            pid_file=str(layout.pid_file(component.name)),
            log=str(layout.log(component.name)),
            mirror=POD_NAMES[component.name],
            node=cluster.settings.node_name,
        )
        for component in components(cluster)
        if component.name in POD_NAMES
    ]
    replace_file(layout.component_records, render_records(records), 0o600, durable=False)
