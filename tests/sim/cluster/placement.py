"""A small model of where a pod may run. It covers only what ``manifests.py`` uses, and shares no code with knarr's."""

from sim.cluster.history import has_labels

from knarr.control.api import meta


def _millicores(resources):
    text = resources["cpu"].string if "cpu" in resources else "0"
    return int(text[:-1]) if text.endswith("m") else int(text) * 1000


def requested_cpu(pod):
    """Return the millicores that a pod requests."""
    return sum(_millicores(container.resources.requests) for container in pod.spec.containers)


def allocatable_cpu(node):
    """Return the millicores that a node offers."""
    return _millicores(node.status.allocatable)


def pods_on(history, node):
    """Return the pods that take up room on a node."""
    pods = history.all("Pod")
    return [pod for pod in pods if pod.spec.nodeName == node.metadata.name and not meta.pod_is_finished(pod)]


def claim_names(pod, ephemeral=True):
    """Return the names of a pod's claims, optionally without the claims of its ephemeral volumes."""
    names = []
    for volume in pod.spec.volumes:
        if volume.volumeSource.HasField("persistentVolumeClaim"):
            names.append(volume.volumeSource.persistentVolumeClaim.claimName)
        elif volume.volumeSource.HasField("ephemeral") and ephemeral:
            names.append(f"{pod.metadata.name}-{volume.name}")
    return names


def claims_of(history, pod):
    """Return a pod's claims, with None for each claim that does not exist."""
    return [history.get("PersistentVolumeClaim", name, pod.metadata.namespace) for name in claim_names(pod)]


def has_usable_claims(history, pod):
    """Return whether all claims of a pod exist, and are either bound or can be provisioned."""
    for claim in claims_of(history, pod):
        if claim is None or meta.is_deleting(claim) or not (claim.spec.volumeName or claim.spec.storageClassName):
            return False
        if claim.metadata.name not in claim_names(pod, ephemeral=False) and not meta.is_controlled_by(claim, pod):
            return False
    return True


def fits(history, pod, node):
    """Return whether the scheduler must be able to place a pod on a node, if necessary by preempting others."""
    if node.spec.taints or node.spec.unschedulable or not has_labels(node, pod.spec.nodeSelector):
        return False
    if not has_usable_claims(history, pod) or _required_nodes(history, pod) - {node.metadata.name}:
        return False
    neighbors = pods_on(history, node)
    if any(_repels(pod, other) or _repels(other, pod) for other in neighbors):
        return False
    used = sum(requested_cpu(other) for other in neighbors if other.spec.priority >= pod.spec.priority)
    return used + requested_cpu(pod) <= allocatable_cpu(node)


def target_node(pod):
    """Return the node for which a DaemonSet has created a pod, or else the node to which the pod is bound."""
    terms = pod.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms
    return terms[0].matchFields[0].values[0] if terms else pod.spec.nodeName


def _required_nodes(history, pod):
    names = {target_node(pod)}
    for claim in claims_of(history, pod):
        if volume := history.get("PersistentVolume", claim.spec.volumeName):
            terms = volume.spec.nodeAffinity.required.nodeSelectorTerms
            names.update(term.matchExpressions[0].values[0] for term in terms)
        else:
            names.add(claim.metadata.annotations.get("volume.kubernetes.io/selected-node", ""))
    return names - {""}


def _repels(pod, other):
    terms = pod.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution
    return any(has_labels(other, term.labelSelector.matchLabels) for term in terms)
