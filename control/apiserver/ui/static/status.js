// The words for the states of objects. The states themselves come from verdicts.js. This module does no I/O.

import { formatDuration, joinList } from "./quantities.js";
import { now } from "./timetravel.js";

/** The states of control/insight/health, the worst first: the name of each, and how it reads in "3 pods ...". */
export const HEALTH = {
  failing: { name: "Failing", many: "are failing", one: "is failing" },
  unreachable: { name: "Unreachable", many: "are unreachable", one: "is unreachable" },
  pending: { name: "Pending", many: "are pending", one: "is pending" },
  unknown: { name: "Unknown", many: "are in an unknown state", one: "is in an unknown state" },
  starting: { name: "Starting", many: "are starting", one: "is starting" },
  terminating: { name: "Terminating", many: "are terminating", one: "is terminating" },
  stopped: { name: "Stopped", many: "are stopped", one: "is stopped" },
  ready: { name: "Ready", many: "are ready", one: "is ready" },
  completed: { name: "Completed", many: "have completed", one: "has completed" },
};

/** The reason for a verdict, such as "CrashLoop: container web exited with code 1". */
export const reasonOf = ({ reason, message }) => [reason, message].filter(Boolean).join(": ");

/** Add a `summary` and a `detail` to the verdict on an object. `noun` is the object's kind. */
export const describe = (noun, verdict) => ({ ...verdict, summary: `The ${noun} ${HEALTH[verdict.health].one}.`, detail: reasonOf(verdict) });

/** Like `describe`, but a ready pod also gets its uptime and its restarts. */
export function describePod({ status }, verdict) {
  if (verdict.health !== "ready") return describe("pod", verdict);
  const containers = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  return { ...verdict, summary: describeRunning(status), detail: describeRestarts(containers) };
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

const condition = (object, type) => object?.status?.conditions?.find((entry) => entry.type === type);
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
