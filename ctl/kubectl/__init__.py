"""kubectl's commands and global flags. Both ``ctl`` and ``kubectl`` (``program.py``) include these tables.

The commands are grouped by subject, with one module per command. Every call of ``ctl`` loads this file.
"""

from knarr.ctl.lib.parsing.cli import Ignored, at_least, option

SECTIONS = {
    "Resources": {
        "apply": ("knarr.ctl.kubectl.fastpath.apply:apply", "Apply a configuration to a resource by file name"),
        "get": ("knarr.ctl.kubectl.fastpath.get:get", "Display one or many resources"),
        "logs": ("knarr.ctl.kubectl.fastpath.logs:logs", "Print the logs of a container"),
        "describe": ("knarr.ctl.kubectl.fastpath.describe:describe", "Show details of resources, with their events"),
        "create": ("knarr.ctl.kubectl.create:create", "Create a resource from a file or from flags"),
        "delete": (
            "knarr.ctl.kubectl.fastpath.delete:delete",
            "Delete resources by file names, names or label selector",
        ),
        "edit": ("knarr.ctl.kubectl.modify.edit:edit", "Edit a resource in an editor"),
        "patch": ("knarr.ctl.kubectl.modify.patch:patch", "Update fields of a resource"),
        "replace": ("knarr.ctl.kubectl.manifests.replace:replace", "Replace a resource by file name"),
        "label": ("knarr.ctl.kubectl.modify.label:label", "Update the labels of a resource"),
        "annotate": ("knarr.ctl.kubectl.modify.label:annotate", "Update the annotations of a resource"),
        "diff": ("knarr.ctl.kubectl.manifests.diff:diff", "Show what 'apply' would change, or what has changed"),
        "kustomize": ("knarr.ctl.kubectl.manifests.kustomize:kustomize", "Build a kustomization from a directory"),
        "wait": ("knarr.ctl.kubectl.read.wait:wait", "Wait for a condition, a field's value, or a deletion"),
        "events": ("knarr.ctl.kubectl.read.events:events", "List events"),
        "explain": ("knarr.ctl.kubectl.read.explain:explain", "Show the documentation of a resource's fields"),
    },
    "Workloads": {
        "run": ("knarr.ctl.kubectl.workloads.run:run", "Run an image, as replicated pods or as one pod"),
        "expose": ("knarr.ctl.kubectl.workloads.expose:expose", "Expose a controller, pod or service as a new service"),
        "scale": ("knarr.ctl.kubectl.workloads.scale:scale", "Set the number of replicas of a workload"),
        "autoscale": (
            "knarr.ctl.kubectl.workloads.autoscale:autoscale",
            "Scale a workload automatically by resource usage",
        ),
        "set": ("knarr.ctl.kubectl.modify.set:set_", "Update the images, environment or resources of a workload"),
        "rollout": ("knarr.ctl.kubectl.workloads.rollout:rollout", "Manage the rollout of a workload"),
        "exec": ("knarr.ctl.kubectl.containers.exec:exec_", "Execute a command in a container"),
        "attach": ("knarr.ctl.kubectl.containers.attach:attach", "Attach to a running container"),
        "cp": ("knarr.ctl.kubectl.containers.cp:cp", "Copy files to and from containers"),
        "port-forward": ("knarr.ctl.kubectl.containers.port_forward:port_forward", "Forward local ports to a pod"),
        "proxy": ("knarr.ctl.kubectl.access.proxy:proxy", "Serve the API on a local port, with your credentials"),
        "debug": ("knarr.ctl.kubectl.containers.debug:debug", "Add a debugging container to a pod, or debug a node"),
        "top": ("knarr.ctl.kubectl.read.top:top", "Display CPU and memory usage"),
    },
    "Nodes and access": {
        "cordon": ("knarr.ctl.kubectl.nodes.cordon:cordon", "Mark a node as unschedulable"),
        "uncordon": ("knarr.ctl.kubectl.nodes.cordon:uncordon", "Mark a node as schedulable"),
        "drain": ("knarr.ctl.kubectl.nodes.drain:drain", "Drain a node for maintenance"),
        "taint": ("knarr.ctl.kubectl.nodes.taint:taint", "Update the taints of nodes"),
        "config": (
            "knarr.ctl.kubectl.access.config:config",
            "Change the cluster, user and namespace that commands use",
        ),
        "auth": ("knarr.ctl.kubectl.access.auth:auth", "Show your permissions, or reconcile roles"),
        "certificate": (
            "knarr.ctl.kubectl.access.certificate:certificate",
            "Approve or deny certificate signing requests",
        ),
        "cluster-info": ("knarr.ctl.kubectl.cluster_info:cluster_info", "Show the addresses of the cluster"),
        "api-resources": ("knarr.ctl.kubectl.read.api_resources:api_resources", "List the API resources of the server"),
        "api-versions": ("knarr.ctl.kubectl.read.api_resources:api_versions", "List the API versions of the server"),
        "plugin": ("knarr.ctl.kubectl.plugins:plugin", "List the kubectl plugins on your PATH"),
    },
}
"""The commands, grouped by their heading in the help, each with its import path and a summary."""

FLAGS = (
    option("--context", "context_name", metavar="NAME", help="The context of the config file to use."),
    option("--server", "-s", metavar="ADDR", help="The API server's host:port; default: taken from the context."),
    option("--proxy-url", metavar="URL", help="The proxy for requests to the API server; default: from the context."),
    option("--namespace", "-n", metavar="NAME", help="The namespace to use; default: taken from the context."),
    option("--as", "act_as", metavar="USER", help="User to impersonate."),
    option(
        "--as-group",
        "act_as_groups",
        multiple=True,
        metavar="GROUP",
        help="Group to impersonate; repeatable.",
    ),
    option(
        "--request-timeout",
        metavar="TIME",
        help="How long to wait for a response from the API server, such as 5s; default 30s, and 0 means no timeout.",
    ),
    option("--field-manager", metavar="NAME", help="Name for this writer in the managedFields of objects."),
    option(
        "--chunk-size", type=at_least(0), metavar="N", help="Objects per list request; default 500, and 0 means all."
    ),
    # Flags of kubectl that affect only how a result is obtained, not the result:
    *(Ignored(name) for name in ("--pod-running-timeout", "--cache-dir", "--concurrency", "--log-flush-frequency")),
    *(
        Ignored(name, is_flag=True)
        for name in ("--cached", "--disable-compression", "--openapi-patch", "--server-print", "--use-protocol-buffers")
    ),
)
"""The global flags that mean the same in ctl and in kubectl."""
