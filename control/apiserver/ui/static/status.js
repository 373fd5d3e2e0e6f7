// Status messages for pods and nodes, with suggested next steps. Pure.

import { count, formatBytes, formatCpu, formatDuration, joinList, podRequests } from "./quantities.js";
import { now } from "./timetravel.js";

/** Pod states, the worst first: the name of each, and how it reads in "3 pods ...". */
export const HEALTH = {
  failing: { name: "Failing", many: "are failing", one: "is failing" },
  unreachable: { name: "Unreachable", many: "are unreachable", one: "is unreachable" },
  pending: { name: "Pending", many: "are pending", one: "is pending" },
  starting: { name: "Starting", many: "are starting", one: "is starting" },
  terminating: { name: "Terminating", many: "are terminating", one: "is terminating" },
  ready: { name: "Ready", many: "are ready", one: "is ready" },
  completed: { name: "Completed", many: "have completed", one: "has completed" },
};

const READY_TIMEOUT_S = 60; // for a running container to become ready
const REACTION_S = 10; // for the scheduler to decide
// The constants of control/api/pods/crash_loops.py, which explains them.
const STABLE_S = 10;
const BACKOFF_RESET_S = 600;
const EARLY_CRASH_S = 60;
const SHUTDOWN_EXIT_CODES = [0, 137, 143, 255];

const IMAGE = "Check the name and tag of the image. “ctl image ls” lists the images that this cluster has.";

/** Why a container is not running, by the reason that Kubernetes gives: [summary, next step]. */
const WAITING_REASONS = {
  ErrImagePull: ["The image cannot be pulled.", IMAGE],
  ImagePullBackOff: ["The image cannot be pulled. The node retries periodically.", IMAGE],
  ErrImageNeverPull: ["The image is not on the node, and its imagePullPolicy is Never.", IMAGE],
  InvalidImageName: ["The image name is not valid.", IMAGE],
  CreateContainerConfigError: [
    "The pod refers to configuration that does not exist.",
    "Create the ConfigMap or Secret that the message names.",
  ],
  CreateContainerError: ["The container cannot be created.", "The message shows what is wrong in the pod's spec."],
  RunContainerError: ["The container cannot be started.", "Check the command in the pod's spec."],
};

/** The state of a pod: {health, summary, detail, next}. `node` is its node, if that is known. A failing pod may have
 * `container`, the status of the container whose log has the reason, and `cause`, which groups similar pods. */
export function stateOf(pod, node) {
  const { status = {}, metadata, spec } = pod;
  const containers = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  if (status.phase === "Succeeded" || isKeptCompleted(pod)) return { health: "completed", summary: "The pod has completed successfully." };
  // A deleted pod whose program ignores SIGTERM is killed, and so ends in the phase Failed.
  if (status.phase === "Failed" && !metadata.deletionTimestamp) return failedState(pod, containers);
  if (node && !node.ready) {
    const summary = `Node ${node.name} is not ready, so the state of the pod is unknown.`;
    return { health: "unreachable", summary, next: "Pods with a controller are replaced on another node after a while." };
  }
  if (metadata.deletionTimestamp) return { health: "terminating", summary: "The pod was deleted and is terminating." };
  if (!spec.nodeName) return pendingState(pod);
  const blocked = containers.find((container) => container.state?.waiting?.reason in WAITING_REASONS);
  if (blocked) {
    const { reason, message } = blocked.state.waiting;
    const [summary, next] = WAITING_REASONS[reason];
    return { health: "failing", summary, detail: message, next, cause: next };
  }
  const crashing = containers.find((container) => isFailing(container, pod));
  if (crashing) return crashState(crashing);
  if (isTrue(pod, "Ready")) return { health: "ready", summary: describeRunning(status), detail: describeRestarts(containers) };
  const unready = containers.find((container) => container.state?.running && !container.ready && container.started !== false);
  if (unready && !spec.initContainers?.some((container) => container.name === unready.name)) {
    const summary = "The pod is running but not ready, so it receives no traffic.";
    const { initialDelaySeconds = 0 } = spec.containers.find((container) => container.name === unready.name)?.readinessProbe ?? {};
    const health = age(unready.state.running.startedAt) > READY_TIMEOUT_S + initialDelaySeconds ? "failing" : "starting";
    return { health, summary, container: unready, next: "Check its readiness probe. The events below show why it fails." };
  }
  return { health: "starting", summary: `The pod is starting on ${spec.nodeName}.`, detail: condition(pod, "Ready")?.message };
}

/** A one-off task of `ctl dev`, as in control/insight/one_shots.py. */
function isKeptCompleted({ metadata, spec, status }) {
  if (metadata.annotations?.["knarr.dev/keep-completed"] !== "true" || spec.containers.some(({ ports, readinessProbe }) => ports?.length || readinessProbe)) return false;
  return Boolean(status?.containerStatuses?.every(({ state }) => state?.terminated?.exitCode === 0));
}

const age = (time) => (now() - Date.parse(time)) / 1000;

/** Whether a container is down after a crash, or has not yet clearly outlived the short run before it. This is
 * `is_failing` of control/api/pods/crash_loops.py, and one table tests both. */
function isFailing({ name, state = {}, lastState, restartCount }, { spec }) {
  if (state.terminated) return state.terminated.exitCode !== 0 || spec.containers.some((container) => container.name === name && restartsOnSuccess(container, spec));
  if (!state.running) return state.waiting?.reason === "CrashLoopBackOff";
  const last = lastState?.terminated;
  if (!last || last.reason?.endsWith("Unknown")) return false; // the node was restarted
  const lastRun = age(last.startedAt) - age(last.finishedAt); // NaN if it never started
  const mayBeShutdown = last.reason !== "OOMKilled" && SHUTDOWN_EXIT_CODES.includes(last.exitCode);
  const wasShort = restartCount > 1 ? lastRun < BACKOFF_RESET_S : !mayBeShutdown && lastRun < EARLY_CRASH_S;
  return wasShort && age(state.running.startedAt) < 1.5 * lastRun + STABLE_S;
}

function restartsOnSuccess({ restartPolicy, restartPolicyRules = [] }, spec) {
  const hasRule = restartPolicyRules.some(({ exitCodes }) => Boolean(exitCodes?.values?.includes(0)) === (exitCodes?.operator === "In"));
  return hasRule || (restartPolicy ?? spec.restartPolicy) === "Always";
}

function describeRunning(status) {
  const since = status.conditions?.find((entry) => entry.type === "Ready")?.lastTransitionTime;
  return since ? `The pod is running, and has been ready for ${formatDuration(now() - Date.parse(since))}.` : "The pod is running and ready.";
}

function describeRestarts(containers) {
  const times = containers.reduce((sum, container) => sum + (container.restartCount ?? 0), 0);
  return times ? `It was restarted ${times === 1 ? "once" : `${times} times`}.` : "";
}

function crashState(container) {
  const times = count(container.restartCount, "restart");
  const last = container.state.terminated ?? container.lastState?.terminated;
  const summary = `The container ${describeExit(last)}${container.restartCount ? `, and is crash-looping (${times})` : ""}.`;
  return { health: "failing", summary, container, cause: describeExit(last), detail: last?.reason === "StartError" ? last.message : "", next: "Check its log: the last lines usually show the cause." };
}

function failedState(pod, containers) {
  const isOwnLimit = /exceeds the (total )?limit|exceeded its local/.test(pod.status.message);
  const evicted = isOwnLimit ? "The pod was evicted because it exceeded its storage limit." : "The pod was evicted because its node was low on resources.";
  const why = pod.status.reason === "Evicted" ? evicted : "";
  const container = containers.find((candidate) => candidate.state?.terminated?.exitCode);
  const summary = why || (container ? `The container ${describeExit(container.state.terminated)}.` : "The pod has failed.");
  return { health: "failing", summary, container, detail: pod.status.message, next: why ? "" : "Check its log for the cause." };
}

function describeExit(state) {
  if (state?.reason === "OOMKilled") return "ran out of memory and was killed (OOMKilled)";
  if (state?.signal) return `was killed by signal ${state.signal}`;
  return state ? `exited with code ${state.exitCode}` : "exited";
}

/** The scheduler's reasons for rejecting nodes: [pattern, text for one node, next step]. */
const REJECTIONS = [
  [/^Insufficient cpu/, "has insufficient CPU", "Reduce the pod's requests, stop other pods, or add a node."],
  [/^Insufficient memory/, "has insufficient memory", "Reduce the pod's requests, stop other pods, or add a node."],
  [/^Insufficient (.*)/, "has insufficient $1", "Reduce the request, or add a node that has this resource."],
  [/^Too many pods/, "has too many pods", "Add a node."],
  [/were unschedulable/, "is cordoned", "Run “ctl uncordon NODE” to make it schedulable."],
  [/untolerated taint \{([^:}]*).*/, "has an untolerated taint ($1)", "Give the pod a toleration, or remove the taint."],
  [/were not ready/, "is not ready", "Check that the node is up and that its kubelet is running."],
  [/affinity\/selector/, "has no labels that match the pod's node selector or affinity", "Compare the pod's nodeSelector with the nodes' labels."],
  [/free ports/, "has no free port for it", "Use another hostPort, or none."],
  [/anti-affinity/, "has a pod that conflicts with the anti-affinity rules", "Add a node, or relax the rule."],
  [/pod affinity/, "has no pod that matches the pod affinity", "Start that pod first, or relax the rule."],
  [/topology spread/, "has too many of these pods for the topology spread constraints", "Add a node, or relax the rule."],
  [/volume/, "has no access to the pod's volume", "Check the pod's PersistentVolumeClaims."],
];
const PLURAL = { has: "have", is: "are" };

function pendingState(pod) {
  const scheduled = condition(pod, "PodScheduled");
  if (!scheduled?.message) return { health: age(pod.metadata.creationTimestamp) < REACTION_S ? "starting" : "pending", summary: "The pod is waiting to be scheduled." };
  return { health: "pending", detail: scheduled.message, ...explainUnschedulable(scheduled.message) };
}

/** Why a pod cannot be scheduled, from the scheduler's message: {summary, next}. */
export function explainUnschedulable(message) {
  const [, all, list] = /^0\/(\d+) nodes are available: (.*?)\.?$/s.exec(message) ?? [];
  const parts = (list ?? "").split(/, (?=\d+ )/).map((part) => describeRejection(part, all));
  if (!parts.every(Boolean)) return { summary: "The pod cannot be scheduled." };
  return { summary: `The pod cannot be scheduled: ${joinList(parts.map((part) => part.text))}.`, next: parts[0].next };
}

/** "2 Insufficient cpu" as a phrase, if the reason is known. */
function describeRejection(part, all) {
  const [, number, reason] = /^(\d+) (.*)$/.exec(part) ?? [];
  const [pattern, text, next] = REJECTIONS.find(([candidate]) => candidate.test(reason ?? "")) ?? [];
  if (!pattern) return null;
  const phrase = text.replace("$1", pattern.exec(reason)[1] ?? "");
  if (number === "1") return { text: `${all === "1" ? "the only node" : "one node"} ${phrase}`, next };
  return { text: `${number === all ? "all " : ""}${number} nodes ${phrase.replace(/^\w+/, (verb) => PLURAL[verb])}`, next };
}

/** What nodes lack for a pending pod: [{nodes, reason}]. Nodes with the same result are grouped. */
export function compareNodes(pod, nodes) {
  const requests = podRequests(pod);
  const otherwise = condition(pod, "PodScheduled")?.message ? "has enough resources, but fails another constraint" : "has enough resources";
  const grouped = new Map();
  for (const node of nodes) {
    const free = (what) => Math.max(0, node[what] - node.requested[what]);
    const problems = [];
    if (!node.ready) problems.push("is not ready");
    if (node.cordoned) problems.push("is cordoned");
    if (requests.cpu > free("cpu")) problems.push(`has ${formatCpu(free("cpu"))} of ${formatCpu(node.cpu)} CPUs free`);
    if (requests.memory > free("memory")) problems.push(`has ${formatBytes(free("memory"))} of ${formatBytes(node.memory)} memory free`);
    const text = joinList(problems) || otherwise;
    grouped.set(text, [...(grouped.get(text) ?? []), node.name]);
  }
  return [...grouped].map(([reason, names]) => {
    const shown = names.length > 4 ? [...names.slice(0, 3), `${names.length - 3} more`] : names;
    return { nodes: joinList(shown), reason: names.length === 1 ? reason : `each ${reason}` };
  });
}

/** A pod's requests as a phrase. */
export function describeRequests(pod) {
  const { cpu, memory } = podRequests(pod);
  const parts = [cpu && (cpu === 1 ? "one CPU" : `${formatCpu(cpu)} CPUs`), memory && `${formatBytes(memory)} of memory`].filter(Boolean);
  return joinList(parts);
}

/** When an event happened the last time, in milliseconds since 1970. */
export const timeOf = (event) => Date.parse(event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp);

export const condition = (object, type) => object?.status?.conditions?.find((entry) => entry.type === type);
export const isTrue = (object, type) => condition(object, type)?.status === "True";

/** The state of a node as a phrase; empty if it is healthy. */
export function nodeState(node) {
  if (!node.ready) {
    const since = condition(node.object, "Ready")?.lastTransitionTime;
    return since ? `has not been ready for ${formatDuration(now() - Date.parse(since))}` : "is not ready";
  }
  const pressures = [["MemoryPressure", "memory"], ["DiskPressure", "disk"], ["PIDPressure", "PID"]]
    .filter(([type]) => isTrue(node.object, type))
    .map(([, name]) => name);
  if (pressures.length) return `is under ${joinList(pressures)} pressure`;
  return node.cordoned ? "is cordoned" : "";
}
