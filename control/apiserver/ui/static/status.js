// The states of pods and nodes, as their status reports them. Pure.
//
// Causes and next steps come only from the server, which also serves `ctl why`: see why.js.

import { formatDuration, joinList } from "./quantities.js";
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

/** The reasons of a waiting container that are no failure to start. */
const NORMAL_WAITING_REASONS = ["ContainerCreating", "PodInitializing", "CrashLoopBackOff"];
const START_S = 60; // for a pod to create its containers, as in control/insight/progress.py

/** The state of a pod: {health, summary, detail}. `node` is its node, if that is known. A failing or pending pod also has
 * `reason`, which groups similar pods. Its summary only quotes the pod's status. */
export function stateOf(pod, node) {
  const { status = {}, metadata, spec } = pod;
  const containers = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  if (status.phase === "Succeeded" || isKeptCompleted(pod)) return { health: "completed", summary: "The pod has completed successfully." };
  // A deleted pod whose program ignores SIGTERM is killed, and so ends in the phase Failed.
  if (status.phase === "Failed" && !metadata.deletionTimestamp) {
    const exited = containers.find((container) => container.state?.terminated?.exitCode);
    return status.reason || !exited ? reported("failing", { reason: "Failed", ...status }) : exitState(exited);
  }
  if (node && !node.ready) return { health: "unreachable", summary: `Node ${node.name} is not ready, so the state of the pod is unknown.` };
  if (metadata.deletionTimestamp) return { health: "terminating", summary: "The pod was deleted and is terminating." };
  if (!spec.nodeName) return pendingState(pod);
  const blocked = containers.find(({ state }) => state?.waiting?.reason && !NORMAL_WAITING_REASONS.includes(state.waiting.reason));
  if (blocked) return reported("failing", blocked.state.waiting);
  // The kubelet adds a message to a normal reason if a volume cannot be set up: see control/api/pods/waiting.py.
  const unmounted = containers.find(({ state }) => state?.waiting?.message && state.waiting.reason !== "CrashLoopBackOff");
  if (unmounted) return reported("failing", { reason: "FailedMount", message: unmounted.state.waiting.message });
  const crashing = containers.find((container) => isFailing(container, pod));
  if (crashing) return exitState(crashing);
  if (isTrue(pod, "Ready")) return { health: "ready", summary: describeRunning(status), detail: describeRestarts(containers) };
  const unready = containers.find((container) => container.state?.running && !container.ready && container.started !== false);
  if (unready && !spec.initContainers?.some((container) => container.name === unready.name)) {
    const { initialDelaySeconds = 0 } = spec.containers.find((container) => container.name === unready.name)?.readinessProbe ?? {};
    const health = age(unready.state.running.startedAt) > READY_TIMEOUT_S + initialDelaySeconds ? "failing" : "starting";
    return { health, reason: "NotReady", summary: "The pod is running but not ready, so it receives no traffic." };
  }
  // With Kubernetes' own kubelet, a volume that cannot be mounted leaves no other trace in the status.
  const waiting = containers.every(({ state }) => state?.waiting) && containers[0]?.state.waiting;
  if (waiting && age(status.startTime) > START_S) return reported("pending", waiting);
  return { health: "starting", summary: `The pod is starting on ${spec.nodeName}.`, detail: condition(pod, "Ready")?.message };
}

const reported = (health, { reason, message }) => ({ health, reason, summary: `The pod's status is ${reason}.`, detail: message });

function exitState({ state, lastState }) {
  const last = state.terminated ?? lastState?.terminated;
  if (!last) return reported("failing", state.waiting);
  return reported("failing", { reason: `${last.reason || "Terminated"} (exit code ${last.exitCode})`, message: last.message });
}

function pendingState(pod) {
  const scheduled = condition(pod, "PodScheduled");
  if (scheduled?.message) return reported("pending", { reason: "Pending", ...scheduled });
  const health = age(pod.metadata.creationTimestamp) < REACTION_S ? "starting" : "pending";
  return { health, reason: "Pending", summary: "The pod is waiting to be scheduled." };
}

/** A service of `ctl dev` that has finished, as in control/insight/one_shots.py. */
function isKeptCompleted({ metadata, status }) {
  if (metadata.annotations?.["knarr.dev/keep-completed"] !== "true") return false;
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
