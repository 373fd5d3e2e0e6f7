// How the lists of objects are presented: the groups of kinds, and which rows are unhealthy. This module does no I/O.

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

/** "failing" or "pending" for a row that needs attention, by the columns that `ctl get` prints; otherwise "". */
export function rowHealth(columns, cells) {
  const row = new Map(columns.map((name, index) => [name.toLowerCase(), cells[index]]));
  const state = row.get("status") ?? row.get("phase") ?? "";
  if (/^(Completed|Succeeded|Complete)$/.test(state)) return "";
  if (/Fail|Error|BackOff|NotReady|Lost|Evicted|Unhealthy|Degraded|OOMKilled/.test(state)) return "failing";
  if (["ready", "available", "accepted", "programmed"].some((name) => /^False/.test(row.get(name)))) return "failing";
  const [ready, desired] = (row.has("desired") ? [row.get("ready"), row.get("desired")] : (row.get("ready") ?? "").split("/")).map(Number);
  if (ready < desired) return ready ? "pending" : "failing";
  return /Pending|Terminating|Unknown|SchedulingDisabled/.test(state) || row.get("type") === "Warning" ? "pending" : "";
}

/** The health of a service's entry in the model. */
export function serviceHealth({ readyPods, unreadyPods, otherEndpoints, service, isStarting, isCompleted }) {
  if (readyPods.size || otherEndpoints) return unreadyPods.size && !isStarting ? "pending" : "ready";
  if (isStarting || isCompleted) return isStarting ? "starting" : "completed";
  if (service.metadata.namespace === "default" && service.metadata.name === "kubernetes") return "completed"; // the HTTP API is off
  return service.spec.type === "ExternalName" || isBuiltIn(service) ? "ready" : "failing";
}

/** The cluster's DNS, its Ingresses and Gateways have no pods: the proxy of each node serves them. */
export const isBuiltIn = ({ metadata, spec }) =>
  !spec.selector && (metadata.namespace === "kube-system" || metadata.labels?.["app.kubernetes.io/managed-by"] === "knarr-gateway");
