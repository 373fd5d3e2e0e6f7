// The state of pods and machines in plain words, with the next thing to try. Pure.

import { now } from "./past.js";
import { count, duration, listed, processors, reserved, size } from "./quantities.js";

/** Moods, the worst first: what each is called, and how it reads in "3 pods ...". */
export const MOODS = {
  failing: { name: "Failing", many: "keep failing", one: "keeps failing" },
  lost: { name: "Out of reach", many: "are out of reach", one: "is out of reach" },
  waiting: { name: "Waiting for a machine", many: "wait for a machine", one: "waits for a machine" },
  starting: { name: "Starting", many: "are starting", one: "is starting" },
  ending: { name: "Stopping", many: "are stopping", one: "is stopping" },
  ready: { name: "Ready", many: "are ready", one: "is ready" },
  done: { name: "Finished", many: "have finished", one: "has finished" },
};

const PATIENCE_S = 60; // for a running container to become ready
const SETTLED_S = 10;

const IMAGE = "Check the name and tag of the image. “ctl image ls” lists the images that this cluster has.";

/** Why a container does not run, by the reason that Kubernetes gives: [sentence, next step]. */
const HELD = {
  ErrImagePull: ["Its image cannot be fetched.", IMAGE],
  ImagePullBackOff: ["Its image cannot be fetched. The machine tries again from time to time.", IMAGE],
  ErrImageNeverPull: ["Its image is not on the machine, and the pod forbids fetching it.", IMAGE],
  InvalidImageName: ["The name of its image is not valid.", IMAGE],
  CreateContainerConfigError: [
    "It refers to a setting that does not exist.",
    "Create the ConfigMap or Secret that the message names.",
  ],
  CreateContainerError: ["Its container cannot be created.", "The message says what is wrong in the pod's description."],
  RunContainerError: ["Its program cannot be started.", "Check the command in the pod's description."],
};

/** The state of a pod: {mood, sentence, detail, next}. `machine` is where it runs, if that is known.
 * A failing one may have `container`, the status of the one whose log says why, and `cause`, the same for like pods. */
export function stateOf(pod, machine) {
  const { status = {}, metadata, spec } = pod;
  const containers = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  if (status.phase === "Succeeded") return { mood: "done", sentence: "It has done its work and ended." };
  if (status.phase === "Failed") return failed(pod, containers);
  if (machine && !machine.ready) {
    const sentence = `Its machine ${machine.name} does not answer, so nobody knows how it is.`;
    return { mood: "lost", sentence, next: "Pods with an owner are replaced on another machine after a while." };
  }
  if (metadata.deletionTimestamp) return { mood: "ending", sentence: "It was deleted and is shutting down." };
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
    const sentence = "It runs, but has not said that it is ready, so it gets no traffic.";
    const { initialDelaySeconds = 0 } = spec.containers.find((each) => each.name === late.name)?.readinessProbe ?? {};
    const mood = age(late.state.running.startedAt) > PATIENCE_S + initialDelaySeconds ? "failing" : "starting";
    return { mood, sentence, container: late, next: "Its readiness probe decides. The events below say why it fails." };
  }
  return { mood: "starting", sentence: `It is being started on ${spec.nodeName}.`, detail: condition(pod, "Ready")?.message };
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
  return since ? `It runs, and has been ready for ${duration(now() - Date.parse(since))}.` : "It runs and is ready.";
}

function restarts(containers) {
  const times = containers.reduce((sum, each) => sum + (each.restartCount ?? 0), 0);
  return times ? `It was restarted ${times === 1 ? "once" : `${times} times`}.` : "";
}

function crashed(container) {
  const times = count(container.restartCount, "restart");
  const last = container.state.terminated ?? container.lastState?.terminated;
  const sentence = `Its program ${ended(last)}${container.restartCount ? `, again and again: ${times} so far` : ""}.`;
  return { mood: "failing", sentence, container, cause: ended(last), detail: last?.reason === "StartError" ? last.message : "", next: "Read its log: the last lines before the end usually say why." };
}

function failed(pod, containers) {
  const isOwnLimit = /exceeds the (total )?limit|exceeded its local/.test(pod.status.message);
  const evicted = isOwnLimit ? "It wrote more than its own limit allows, and was removed." : "Its machine ran out of something and removed it.";
  const why = pod.status.reason === "Evicted" ? evicted : "";
  const container = containers.find((each) => each.state?.terminated?.exitCode);
  const sentence = why || (container ? `Its program ${ended(container.state.terminated)}.` : "It has failed.");
  return { mood: "failing", sentence, container, detail: pod.status.message, next: why ? "" : "Read its log to see why." };
}

function ended(state) {
  if (state?.reason === "OOMKilled") return "used more memory than it may and was killed";
  if (state?.signal) return `was killed by signal ${state.signal}`;
  return state ? `ended with exit code ${state.exitCode}` : "ended";
}

/** What the scheduler says against machines: [pattern, words for one machine, next step]. */
const AGAINST = [
  [/^Insufficient cpu/, "has too few processors free", "Ask for less, stop something, or add a machine."],
  [/^Insufficient memory/, "has too little memory free", "Ask for less, stop something, or add a machine."],
  [/^Insufficient (.*)/, "has too little of $1", "Ask for less, or add a machine that has it."],
  [/^Too many pods/, "has as many pods as it may", "Add a machine."],
  [/were unschedulable/, "is closed for new pods", "“ctl uncordon MACHINE” opens it."],
  [/untolerated taint \{([^:}]*).*/, "is reserved for other pods ($1)", "Give the pod a toleration, or remove the taint."],
  [/were not ready/, "has not answered lately", "Look at the machine: is it on, and does its kubelet run?"],
  [/affinity\/selector/, "has not the labels that the pod asks for", "Compare the pod's nodeSelector with the machines' labels."],
  [/free ports/, "has no free port for it", "Use another hostPort, or none."],
  [/anti-affinity/, "has a pod that this one must not meet", "Add a machine, or relax the rule."],
  [/pod affinity/, "has no pod that this one must be with", "Start that pod first, or relax the rule."],
  [/topology spread/, "has its share of these pods already", "Add a machine, or relax the rule."],
  [/volume/, "has no access to the pod's volume", "Look at the pod's volume claims."],
];
const PLURAL = { has: "have", is: "are" };

function waiting(pod) {
  const scheduled = condition(pod, "PodScheduled");
  if (!scheduled?.message) return { mood: "waiting", sentence: "It waits until the scheduler has chosen a machine for it." };
  return { mood: "waiting", detail: scheduled.message, ...refusal(scheduled.message) };
}

/** Why no machine can take a pod, from the scheduler's message: {sentence, next}. */
export function refusal(message) {
  const [, all, list] = /^0\/(\d+) nodes are available: (.*?)\.?$/s.exec(message) ?? [];
  const parts = (list ?? "").split(/, (?=\d+ )/).map((part) => against(part, all));
  if (!parts.every(Boolean)) return { sentence: "No machine can take it." };
  return { sentence: `No machine can take it: ${listed(parts.map((each) => each.words))}.`, next: parts[0].next };
}

/** "2 Insufficient cpu" in words, if they are known. */
function against(part, all) {
  const [, machines, reason] = /^(\d+) (.*)$/.exec(part) ?? [];
  const [pattern, words, next] = AGAINST.find(([each]) => each.test(reason ?? "")) ?? [];
  if (!pattern) return null;
  const clear = words.replace("$1", pattern.exec(reason)[1] ?? "");
  if (machines === "1") return { words: `${all === "1" ? "the only one" : "one"} ${clear}`, next };
  return { words: `${machines === all ? "all " : ""}${machines} ${clear.replace(/^\w+/, (verb) => PLURAL[verb])}`, next };
}

/** What machines lack for a pod that waits: [{machines, lacks}]. Those that lack the same are together. */
export function compare(pod, machines) {
  const needs = reserved(pod);
  const room = condition(pod, "PodScheduled")?.message ? "has room, but another rule is against it" : "has room";
  const alike = new Map();
  for (const machine of machines) {
    const free = (what) => Math.max(0, machine[what] - machine.reserved[what]);
    const lacks = [];
    if (!machine.ready) lacks.push("does not answer");
    if (machine.closed) lacks.push("is closed for new pods");
    if (needs.cpu > free("cpu")) lacks.push(`has ${processors(free("cpu"))} of ${processors(machine.cpu)} processors free`);
    if (needs.memory > free("memory")) lacks.push(`has ${size(free("memory"))} of memory free of ${size(machine.memory)}`);
    const words = listed(lacks) || room;
    alike.set(words, [...(alike.get(words) ?? []), machine.name]);
  }
  return [...alike].map(([lacks, names]) => {
    const shown = names.length > 4 ? [...names.slice(0, 3), `${names.length - 3} more`] : names;
    return { machines: listed(shown), lacks: names.length === 1 ? lacks : `each ${lacks}` };
  });
}

/** What a pod asks for, in words. */
export function wants(pod) {
  const { cpu, memory } = reserved(pod);
  const parts = [cpu && (cpu === 1 ? "one processor" : `${processors(cpu)} processors`), memory && `${size(memory)} of memory`].filter(Boolean);
  return listed(parts);
}

/** When an event happened the last time, in milliseconds since 1970. */
export const timeOf = (event) => Date.parse(event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp);

export const condition = (object, type) => object?.status?.conditions?.find((each) => each.type === type);
export const is = (object, type) => condition(object, type)?.status === "True";

/** The state of a machine in words. */
export function machineState(machine) {
  if (!machine.ready) {
    const since = condition(machine.node, "Ready")?.lastTransitionTime;
    return `does not answer${since ? ` since ${duration(now() - Date.parse(since))}` : ""}`;
  }
  const short = [["MemoryPressure", "memory"], ["DiskPressure", "disk"], ["PIDPressure", "process numbers"]]
    .filter(([type]) => is(machine.node, type))
    .map(([, name]) => name);
  if (short.length) return `is short of ${listed(short)}`;
  return machine.closed ? "is closed for new pods" : "";
}
