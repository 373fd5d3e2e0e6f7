"""``ctl env``: prints the cluster's endpoints as environment variables for other tools."""

import shlex
from pathlib import Path

import protos
from ctl.client.context import Context
from ctl.lib.parsing import cli
from ctl.local.host.clients import store_access
from ctl.local.state.cluster import LocalCluster
from ctl.local.state.settings import read_settings


@cli.command()
def env(context: Context) -> None:
    """Print endpoints and credentials as shell variables: eval "$(ctl env)"; etcdctl get --prefix /registry."""
    layout = context.layout
    context.note_other_state_dir()
    settings, tls = read_settings(layout), layout.admin_tls()
    store, access = store_access(LocalCluster(layout, settings))
    variables = {
        "KNARR_STATE_DIR": str(layout.state_dir),
        "ETCDCTL_API": "3",
        "ETCDCTL_ENDPOINTS": ",".join(store),
        "ETCDCTL_CACERT": str(access.ca) if access else "",
        "ETCDCTL_CERT": str(access.cert) if access else "",
        "ETCDCTL_KEY": str(access.key) if access else "",
        "CONTAINER_RUNTIME_ENDPOINT": settings.runtime or layout.runtime_endpoint,
        "IMAGE_SERVICE_ENDPOINT": settings.runtime or layout.runtime_endpoint,
        "DOCKER_HOST": f"unix://{layout.engine_socket}",
        "KNARR_SERVER": settings.address("apiserver"),
        "KNARR_CA": str(tls.ca),
        "KNARR_CERT": str(tls.cert),
        "KNARR_KEY": str(tls.key),
        "KNARR_PROTOS": str(Path(protos.__path__[0]).parent),
        "KNARR_REGISTRY": settings.address("registry"),
    }
    if settings.rest:
        variables["KUBECONFIG"] = str(layout.kubeconfig)
    for name, value in variables.items():
        cli.echo(f"export {name}={shlex.quote(value)}")
