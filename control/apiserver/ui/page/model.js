// The view model, computed from the cluster's objects. Pure.

import { addressesOf as gatewayAddresses, backendsOf, isSame, parentsOf } from "./gateways.js";
import { number, reserved } from "./quantities.js";
import { MOODS, is, stateOf } from "./words.js";

/** Everything that the main view needs: {machines, waiting, services, moods, namespaces}. */
export function picture({ nodes, pods, services, slices, ingresses, gateways = [], httproutes = [], grpcroutes = [] }, namespace) {
  const backends = [...backendsByRoute(httproutes, "httproutes", gateways), ...backendsByRoute(grpcroutes, "grpcroutes", gateways)];
  const machines = new Map(nodes.map((node) => [node.metadata.name, machineOf(node)]));
  const shown = [];
  const waiting = [];
  for (const pod of pods) {
    const name = pod.spec.nodeName;
    const isOver = pod.status.phase === "Succeeded" || pod.status.phase === "Failed";
    if (name && !machines.has(name)) machines.set(name, unknown(name));
    const machine = machines.get(name);
    if (machine && !isOver) {
      const needs = reserved(pod);
      machine.reserved.cpu += needs.cpu;
      machine.reserved.memory += needs.memory;
    }
    if (namespace && pod.metadata.namespace !== namespace) continue;
    const entry = { pod, app: appOf(pod), state: stateOf(pod, machine) };
    shown.push(entry);
    (machine?.pods ?? waiting).push(entry);
  }
  const sorted = [...machines.values()].sort((a, b) => compareNames(a.name, b.name));
  for (const machine of sorted) machine.pods.sort(byApp);
  return {
    machines: sorted,
    waiting: waiting.sort(byApp),
    pods: shown,
    services: services
      .filter((each) => !namespace || each.metadata.namespace === namespace)
      .map((service) => wayOf(service, slices, ingresses, backends))
      .sort((a, b) => isSystem(a) - isSystem(b) || compareNames(a.name, b.name)),
    moods: Object.keys(MOODS).map((mood) => [mood, shown.filter((each) => each.state.mood === mood)]),
  };
}

const compareNames = new Intl.Collator("en", { numeric: true }).compare;
/** The cluster's own services come after those of users. */
const isSystem = ({ name, namespace }) => namespace === "kube-system" || (namespace === "default" && name === "kubernetes");
const byApp = (a, b) => compareNames(a.app, b.app) || compareNames(a.pod.metadata.name, b.pod.metadata.name);

function machineOf(node) {
  const has = node.status?.allocatable ?? {};
  return {
    name: node.metadata.name,
    node,
    ready: is(node, "Ready"),
    closed: Boolean(node.spec?.unschedulable),
    cpu: number(has.cpu),
    memory: number(has.memory),
    reserved: { cpu: 0, memory: 0 },
    pods: [],
  };
}

/** A node that is known only from its pods: it was deleted, or the user may not list nodes. */
function unknown(name) {
  return { name, node: null, ready: true, closed: false, cpu: 0, memory: 0, reserved: { cpu: 0, memory: 0 }, pods: [] };
}

/** The name of a pod's workload, such as its Deployment or Job, or else of the pod itself. */
export function appOf(pod) {
  const owner = pod.metadata.ownerReferences?.find((each) => each.controller);
  if (!owner) return pod.metadata.labels?.run ?? pod.metadata.name;
  const hash = pod.metadata.labels?.["pod-template-hash"];
  return hash ? owner.name.replace(new RegExp(`-${hash}$`), "") : owner.name;
}

/** A service with its internal and external addresses, and its endpoints. */
function wayOf(service, slices, ingresses, backends) {
  const { name, namespace } = service.metadata;
  const endpoints = slices
    .filter((each) => each.metadata.namespace === namespace)
    .filter((each) => each.metadata.labels?.["kubernetes.io/service-name"] === name)
    .flatMap((each) => each.endpoints ?? []);
  const isReady = (each) => each.conditions?.ready !== false;
  const named = (each) => each.targetRef?.uid;
  return {
    name,
    namespace,
    service,
    answering: new Set(endpoints.filter(isReady).map(named).filter(Boolean)),
    others: endpoints.filter((each) => isReady(each) && !named(each)).length,
    silent: new Set(endpoints.filter((each) => !isReady(each)).map(named).filter(Boolean)),
    addresses: addressesOf(service),
    routes: [
      ...ingresses.filter((each) => each.metadata.namespace === namespace).flatMap((each) => routesOf(each, name)),
      ...backends.filter((backend) => isSame(backend.service, service)),
    ],
  };
}

/** The backends of HTTPRoutes or GRPCRoutes, each with its route and the address of the route's Gateway. */
function backendsByRoute(routes, plural, gateways) {
  return routes.flatMap((route) => {
    const [address = ""] = parentsOf(route).flatMap((parent) => gatewayAddresses(gateways.find((gateway) => isSame(gateway, parent))));
    return backendsOf(route).map((backend) => ({ ...backend, object: route, plural, address }));
  });
}

function addressesOf({ spec, status }) {
  const ports = [...new Set((spec.ports ?? []).map((each) => each.port))];
  const outside = (status?.loadBalancer?.ingress ?? []).map((each) => each.ip ?? each.hostname);
  if (spec.type === "ExternalName") return [spec.externalName];
  const hosts = outside.length ? outside : [spec.clusterIP === "None" ? "headless" : spec.clusterIP];
  return hosts.flatMap((host) => ports.map((port) => `${host}:${port}`));
}

function routesOf(ingress, service) {
  const leads = (backend) => backend?.service?.name === service;
  const address = ingress.status?.loadBalancer?.ingress?.[0]?.ip ?? "";
  const source = { object: ingress, plural: "ingresses" };
  const byRule = (ingress.spec.rules ?? []).flatMap((rule) =>
    (rule.http?.paths ?? [])
      .filter((path) => leads(path.backend))
      .map((path) => ({ ...source, text: `${rule.host ?? "any host"}${path.path ?? "/"}`, address })),
  );
  return leads(ingress.spec.defaultBackend) ? [...byRule, { ...source, text: "default backend", address }] : byRule;
}

/** The summary at the top, in parts: texts, [text, mood] and [text, mood, machine]. */
export function summary({ machines, pods, moods }) {
  if (!machines.length && !pods.length) return ["No nodes and no pods yet."];
  const carrying = machines.filter((each) => each.ready).length;
  const silent = machines.length - carrying;
  const parts = [];
  const ready = moods.find(([mood]) => mood === "ready")[1].length;
  const on = carrying === 1 ? "one node" : `${carrying} nodes`;
  if (ready) parts.push([`${ready === 1 ? "One pod is" : `${ready} pods are`} running on ${on}.`, "ready"]);
  else parts.push(pods.length ? "No pod is ready." : `${on[0].toUpperCase()}${on.slice(1)}, and no pods yet.`);
  if (silent) parts.push([`${silent === 1 ? "One node is" : `${silent} nodes are`} not ready.`, "lost", machines.find((each) => !each.ready)]);
  for (const [mood, entries] of moods) {
    if (mood === "ready" || mood === "done" || !entries.length) continue;
    const { one, many } = MOODS[mood];
    parts.push([entries.length === 1 ? `One ${one}.` : `${entries.length} ${many}.`, mood]);
  }
  return parts;
}

/** The pods that a workload or a service selects. */
export function selectedBy({ metadata, spec: { selector } }, pods) {
  if (!selector) return [];
  const isPlain = Object.values(selector).every((value) => typeof value === "string");
  const { matchLabels = {}, matchExpressions = [] } = isPlain ? { matchLabels: selector } : selector;
  const rules = [...Object.entries(matchLabels).map(([key, value]) => ({ key, operator: "In", values: [value] })), ...matchExpressions];
  const holds = (labels, { key, operator, values }) => (values?.length ? values.includes(labels[key]) : key in labels) !== operator.includes("Not");
  return pods.filter((pod) => pod.metadata.namespace === metadata.namespace && rules.every((rule) => holds(pod.metadata.labels ?? {}, rule)));
}
