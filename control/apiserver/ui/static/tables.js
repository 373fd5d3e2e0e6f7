// Groups the kinds of objects for the menu in the sidebar. This module does no I/O.

/** Built-in kinds by topic, in the order of the menu. A name with a leading dot stands for a whole API group. */
const TOPICS = {
  Cluster: "Namespace Node Event",
  Workloads: "Pod Deployment StatefulSet DaemonSet ReplicaSet Job CronJob ReplicationController",
  Storage: "PersistentVolumeClaim PersistentVolume StorageClass .storage.k8s.io",
  Network: "Service Endpoints EndpointSlice Ingress IngressClass NetworkPolicy .networking.k8s.io",
  Gateway: ".gateway.networking.k8s.io",
  Security: "ServiceAccount Role RoleBinding ClusterRole ClusterRoleBinding .certificates.k8s.io",
  Configuration:
    "ConfigMap Secret HorizontalPodAutoscaler PodDisruptionBudget ResourceQuota LimitRange PriorityClass RuntimeClass Lease .admissionregistration.k8s.io",
  "Custom Resources": "CustomResourceDefinition",
};
const BUILT_IN = /^[a-z]*$|^(?!gateway\.)([a-z.]+)\.k8s\.io$/;

/** The menu for `kinds`, which are [name, {group, kind}]: a list of [heading, [[name, label], ...]]. */
export function groupKinds(kinds) {
  const remaining = new Map([...kinds].sort(([, a], [, b]) => a.kind.localeCompare(b.kind)));
  const take = (matches) => [...remaining].filter(([name, kind]) => matches(kind) && remaining.delete(name)).map(([name, { kind }]) => [name, kind]);
  const isNamed = (word) => ({ group, kind }) => `.${group}` === word || (kind === word && BUILT_IN.test(group) && !/^(events|metrics)\./.test(group));
  const topics = Object.entries(TOPICS).map(([topic, words]) => [topic, words.split(" ").flatMap((word) => take(isNamed(word)))]);
  const other = take(({ group }) => BUILT_IN.test(group));
  const groups = [...new Set([...remaining.values()].map(({ group }) => group))].sort();
  return [...topics, ...groups.map((name) => [name, take(({ group }) => group === name)]), ["Other", other]].filter(([, items]) => items.length);
}
