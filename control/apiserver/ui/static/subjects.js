// Collects the facts that the server needs to judge an object. ../verdicts.py lists them. This module does no I/O.

import { VERSIONS, WORKLOADS, discovered } from "./kinds.js";
import { selectedBy } from "./model.js";
import { isTrue, timeOf } from "./status.js";

/** Kinds whose objects are large or secret, and have no health worth sending them to the server for. */
const NOT_JUDGED = ["secrets", "configmaps", "events", "events.events.k8s.io", "controllerrevisions.apps", "customresourcedefinitions.apiextensions.k8s.io"];

/** Whether `subjectOf` applies to the kind with this name in URLs. A service needs its entry in the model instead. */
export const isJudgedAlone = (name) => name !== "services" && !NOT_JUDGED.includes(name);

/** The subjects for pods. `nodes` are the Node objects, and `warnings` are the warning events, or null if they are unknown.
 * `objects` are the lists in which the owners of failed pods are looked up. */
export function podSubjects(pods, nodes, warnings, objects = {}) {
  const unready = new Set(nodes.filter((node) => !isTrue(node, "Ready")).map((node) => node.metadata.name));
  const backOffs = (warnings ?? []).filter(({ reason }) => reason === "BackOff").sort((a, b) => timeOf(a) - timeOf(b));
  const lastBackOff = new Map(backOffs.map((event) => [event.involvedObject.uid, timeOf(event) / 1000]));
  return pods.map((pod) => ({
    apiVersion: "v1",
    plural: "pods",
    object: pod,
    isNodeDown: unready.has(pod.spec.nodeName),
    backedOffAt: warnings && (lastBackOff.get(pod.metadata.uid) ?? 0),
    ...(pod.status.phase === "Failed" && { related: relatedTo(pod, objects) }),
  }));
}

const controllerOf = ({ metadata }) => metadata.ownerReferences?.find((owner) => owner.controller)?.uid;

/** The objects that show whether a failed pod has been replaced, without their large fields. */
function relatedTo(pod, { pods = [], jobs = [], cronjobs = [], replicasets = [] }) {
  const brief = ({ metadata: { name, namespace, uid, ownerReferences, creationTimestamp, deletionTimestamp }, spec: { replicas }, status }) => ({
    metadata: { name, namespace, uid, ownerReferences, creationTimestamp, deletionTimestamp },
    spec: { replicas },
    status: status?.phase ? { phase: status.phase } : status,
  });
  const ownerOf = (object, list) => list.filter(({ metadata }) => metadata.uid === controllerOf(object)).map(brief);
  const owners = { jobs: ownerOf(pod, jobs), replicasets: ownerOf(pod, replicasets) };
  const siblings = owners.replicasets.length ? pods.filter((other) => other.status.phase !== "Failed" && controllerOf(other) === controllerOf(pod)) : [];
  return { ...owners, cronjobs: owners.jobs.flatMap((job) => ownerOf(job, cronjobs)), pods: siblings.map(brief) };
}

/** The subject for a service's entry in the model. `objects` are the lists in which its workloads are looked up. */
export function serviceSubject({ service, pods, readyPods, otherEndpoints, projectHealth }, objects) {
  const readyEndpoints = readyPods.size + otherEndpoints;
  const subject = { apiVersion: "v1", plural: "services", object: service, pods: pods.map(judgedPod), readyEndpoints, projectHealth };
  if (readyEndpoints || pods.length) return subject;
  const isSelected = ({ metadata: { namespace }, spec }) => {
    const { labels } = (spec.jobTemplate?.spec ?? spec).template.metadata ?? {};
    return selectedBy(service, [{ metadata: { namespace, labels } }]).length > 0;
  };
  const plurals = ["replicasets", "statefulsets", "jobs", "cronjobs"];
  return { ...subject, related: Object.fromEntries(plurals.map((plural) => [plural, objects[plural].filter(isSelected)])) };
}

/** The subject for an object. `name` is the name of its kind in URLs. */
export function subjectOf(name, object, model) {
  if (name === "pods") return podSubjects([object], model.nodes.flatMap((node) => node.object ?? []), model.warnings)[0];
  const { apiVersion = VERSIONS[name], plural = name } = discovered.get(name) ?? {};
  const subject = { apiVersion, plural, object };
  if (!WORKLOADS.includes(name)) return subject;
  const owned = model.pods.map(({ pod }) => pod).filter((pod) => pod.metadata.ownerReferences?.some((owner) => isOwner(owner, object, pod)));
  const selected = new Set(selectedBy(object, owned));
  // Without any pods, the workload is judged by its status, because the user may not be allowed to list them.
  return selected.size ? { ...subject, pods: model.pods.filter(({ pod }) => selected.has(pod)).map(judgedPod) } : subject;
}

/** Whether a pod's owner is this workload, or one of its ReplicaSets. */
const isOwner = (owner, { metadata }, pod) => owner.uid === metadata.uid || owner.name === `${metadata.name}-${pod.metadata.labels?.["pod-template-hash"]}`;

/** A pod's verdict, with the few fields of the pod that matter to its workload or service. */
function judgedPod({ pod, state }) {
  const { name, creationTimestamp, deletionTimestamp } = pod.metadata;
  return { object: { metadata: { name, creationTimestamp, deletionTimestamp }, status: { phase: pod.status.phase } }, verdict: state };
}
