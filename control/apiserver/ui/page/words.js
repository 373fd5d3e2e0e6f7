// Status messages for pods and nodes, with suggested next steps. Pure.

import { now } from "./past.js";
import { count, duration, listed, processors, reserved, size } from "./quantities.js";

/** Pod states (moods), the worst first: the name of each, and how it reads in "3 pods ...". */
export const MOODS = {
  failing: { name: "Failing", many: "are failing", one: "is failing" },
  lost: { name: "Unreachable", many: "are unreachable", one: "is unreachable" },
  waiting: { name: "Pending", many: "are pending", one: "is pending" },
  starting: { name: "Starting", many: "are starting", one: "is starting" },
  ending: { name: "Terminating", many: "are terminating", one: "is terminating" },
  ready: { name: "Ready", many: "are ready", one: "is ready" },
  done: { name: "Completed", many: "have completed", one: "has completed" },
};

const PATIENCE_S = 60; // for a running container to become ready
const SETTLED_S = 10;

const IMAGE = "Check the name and tag of the image. “ctl image ls” lists the images that this cluster has.";

/** Why a container is not running, by the reason that Kubernetes gives: [sentence, next step]. */
const HELD = {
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

/** The state of a pod: {mood, sentence, detail, next}. `machine` is its node, if that is known. A failing pod may have
 * `container`, the status of the container whose log has the reason, and `cause`, which groups similar pods. */
export function stateOf(pod, machine) {
  const { status = {}, metadata, spec } = pod;
  const containers = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  if (status.phase === "Succeeded") return { mood: "done", sentence: "The pod has completed successfully." };
  if (status.phase === "Failed") return failed(pod, containers);
  if (machine && !machine.ready) {
    const sentence = `Node ${machine.name} is not ready, so the state of the pod is unknown.`;
    return { mood: "lost", sentence, next: "Pods with a controller are replaced on another node after a while." };
  }
  if (metadata.deletionTimestamp) return { mood: "ending", sentence: "The pod was deleted and is terminating." };
  if (!spec.nodeName) return waiting(pod);
  const held = containers.find((each) => each.state?.waiting?.reason in HELD);
  if (held) {
    const { reason, message } = held.state.waiting;
    const [sentence, next] = HELD[reason];
    return { mood: "failing", sentence, detail: message, next, cause: next };
  }
  const crashing = containers.find((each) => isCrashing(each, pod));
  if (crashing) return crashed(crashing);
  if (is(pod, "Ready")) return { mood: "ready", sentence: running(status), detail: restarts(containers) };
  const late = containers.find((each) => each.state?.running && !each.ready && each.started !== false);
  if (late && !spec.initContainers?.some((each) => each.name === late.name)) {
    const sentence = "The pod is running but not ready, so it receives no traffic.";
    const { initialDelaySeconds = 0 } = spec.containers.find((each) => each.name === late.name)?.readinessProbe ?? {};
    const mood = age(late.state.running.startedAt) > PATIENCE_S + initialDelaySeconds ? "failing" : "starting";
    return { mood, sentence, container: late, next: "Check its readiness probe. The events below show why it fails." };
  }
  return { mood: "starting", sentence: `The pod is starting on ${spec.nodeName}.`, detail: condition(pod, "Ready")?.message };
}

const age = (time) => (now() - Date.parse(time)) / 1000;

/** Whether a container waits for its restart, or is in the first seconds after several short runs. */
function isCrashing({ name, state = {}, lastState, restartCount }, { spec }) {
  if (state.terminated) return state.terminated.exitCode !== 0 || spec.containers.some((each) => each.name === name && (each.restartPolicy ?? spec.restartPolicy) === "Always");
  const last = lastState?.terminated;
  const wasShort = last && age(last.startedAt ?? last.finishedAt) - age(last.finishedAt) < SETTLED_S;
  return state.waiting?.reason === "CrashLoopBackOff" || (restartCount > 1 && wasShort && age(state.running?.startedAt) < SETTLED_S);
}

function running(status) {
  const since = status.conditions?.find((each) => each.type === "Ready")?.lastTransitionTime;
  return since ? `The pod is running, and has been ready for ${duration(now() - Date.parse(since))}.` : "The pod is running and ready.";
}

function restarts(containers) {
  const times = containers.reduce((sum, each) => sum + (each.restartCount ?? 0), 0);
  return times ? `It was restarted ${times === 1 ? "once" : `${times} times`}.` : "";
}

function crashed(container) {
  const times = count(container.restartCount, "restart");
  const last = container.state.terminated ?? container.lastState?.terminated;
  const sentence = `The container ${ended(last)}${container.restartCount ? `, and is crash-looping (${times})` : ""}.`;
  return { mood: "failing", sentence, container, cause: ended(last), detail: last?.reason === "StartError" ? last.message : "", next: "Check its log: the last lines usually show the cause." };
}

function failed(pod, containers) {
  const isOwnLimit = /exceeds the (total )?limit|exceeded its local/.test(pod.status.message);
  const evicted = isOwnLimit ? "The pod was evicted because it exceeded its storage limit." : "The pod was evicted because its node was low on resources.";
  const why = pod.status.reason === "Evicted" ? evicted : "";
  const container = containers.find((each) => each.state?.terminated?.exitCode);
  const sentence = why || (container ? `The container ${ended(container.state.terminated)}.` : "The pod has failed.");
  return { mood: "failing", sentence, container, detail: pod.status.message, next: why ? "" : "Check its log for the cause." };
}

function ended(state) {
  if (state?.reason === "OOMKilled") return "ran out of memory and was killed (OOMKilled)";
  if (state?.signal) return `was killed by signal ${state.signal}`;
  return state ? `exited with code ${state.exitCode}` : "exited";
}

/** The scheduler's reasons for rejecting nodes: [pattern, text for one node, next step]. */
const AGAINST = [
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

function waiting(pod) {
  const scheduled = condition(pod, "PodScheduled");
  if (!scheduled?.message) return { mood: "waiting", sentence: "The pod is waiting to be scheduled." };
  return { mood: "waiting", detail: scheduled.message, ...refusal(scheduled.message) };
}

/** Why a pod cannot be scheduled, from the scheduler's message: {sentence, next}. */
export function refusal(message) {
  const [, all, list] = /^0\/(\d+) nodes are available: (.*?)\.?$/s.exec(message) ?? [];
  const parts = (list ?? "").split(/, (?=\d+ )/).map((part) => against(part, all));
  if (!parts.every(Boolean)) return { sentence: "The pod cannot be scheduled." };
  return { sentence: `The pod cannot be scheduled: ${listed(parts.map((each) => each.words))}.`, next: parts[0].next };
}

/** "2 Insufficient cpu" as a phrase, if the reason is known. */
function against(part, all) {
  const [, machines, reason] = /^(\d+) (.*)$/.exec(part) ?? [];
  const [pattern, words, next] = AGAINST.find(([each]) => each.test(reason ?? "")) ?? [];
  if (!pattern) return null;
  const clear = words.replace("$1", pattern.exec(reason)[1] ?? "");
  if (machines === "1") return { words: `${all === "1" ? "the only node" : "one node"} ${clear}`, next };
  return { words: `${machines === all ? "all " : ""}${machines} nodes ${clear.replace(/^\w+/, (verb) => PLURAL[verb])}`, next };
}

/** What nodes lack for a pending pod: [{machines, lacks}]. Nodes with the same result are grouped. */
export function compare(pod, machines) {
  const needs = reserved(pod);
  const room = condition(pod, "PodScheduled")?.message ? "has enough resources, but fails another constraint" : "has enough resources";
  const alike = new Map();
  for (const machine of machines) {
    const free = (what) => Math.max(0, machine[what] - machine.reserved[what]);
    const lacks = [];
    if (!machine.ready) lacks.push("is not ready");
    if (machine.closed) lacks.push("is cordoned");
    if (needs.cpu > free("cpu")) lacks.push(`has ${processors(free("cpu"))} of ${processors(machine.cpu)} CPUs free`);
    if (needs.memory > free("memory")) lacks.push(`has ${size(free("memory"))} of ${size(machine.memory)} memory free`);
    const words = listed(lacks) || room;
    alike.set(words, [...(alike.get(words) ?? []), machine.name]);
  }
  return [...alike].map(([lacks, names]) => {
    const shown = names.length > 4 ? [...names.slice(0, 3), `${names.length - 3} more`] : names;
    return { machines: listed(shown), lacks: names.length === 1 ? lacks : `each ${lacks}` };
  });
}

/** A pod's requests as a phrase. */
export function wants(pod) {
  const { cpu, memory } = reserved(pod);
  const parts = [cpu && (cpu === 1 ? "one CPU" : `${processors(cpu)} CPUs`), memory && `${size(memory)} of memory`].filter(Boolean);
  return listed(parts);
}

/** When an event happened the last time, in milliseconds since 1970. */
export const timeOf = (event) => Date.parse(event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp);

export const condition = (object, type) => object?.status?.conditions?.find((each) => each.type === type);
export const is = (object, type) => condition(object, type)?.status === "True";

/** The state of a node as a phrase; empty if it is healthy. */
export function machineState(machine) {
  if (!machine.ready) {
    const since = condition(machine.node, "Ready")?.lastTransitionTime;
    return since ? `has not been ready for ${duration(now() - Date.parse(since))}` : "is not ready";
  }
  const short = [["MemoryPressure", "memory"], ["DiskPressure", "disk"], ["PIDPressure", "PID"]]
    .filter(([type]) => is(machine.node, type))
    .map(([, name]) => name);
  if (short.length) return `is under ${listed(short)} pressure`;
  return machine.closed ? "is cordoned" : "";
}
