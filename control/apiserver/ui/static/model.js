// The view model, computed from the cluster's objects. This module does no I/O.

import { addressesOf as gatewayAddresses, backendsOf, isSame, parentsOf, routeTargets } from "./gateways.js";
import { parseQuantity, podRequests } from "./quantities.js";
import { compareNames } from "./sorting.js";
import { HEALTH, isTrue } from "./status.js";
import { externalAddresses, ingressTarget, serviceTargets, urlsOf } from "./urls.js";

/** Everything that the main view needs: {nodes, pods, services, byHealth, showsNamespaces}. `network` is that of urls.js,
 * and `verdictOf(pod)` returns the verdict that becomes the pod's `state`. */
export function buildModel(objects, namespace, network, projects = [], verdictOf) {
  const { pods, services, gateways = [], httproutes = [], grpcroutes = [] } = objects;
  const backends = [...routeBackends(httproutes, "httproutes", gateways, services), ...routeBackends(grpcroutes, "grpcroutes", gateways, services)];
  const nodes = new Map(objects.nodes.map((node) => [node.metadata.name, nodeEntry(node)]));
  const shown = [];
  for (const pod of pods) {
    const name = pod.spec.nodeName;
    const isFinished = pod.status.phase === "Succeeded" || pod.status.phase === "Failed";
    if (name && !nodes.has(name)) nodes.set(name, unknownNode(name));
    const node = nodes.get(name);
    if (node && !isFinished) {
      const requests = podRequests(pod);
      node.requested.cpu += requests.cpu;
      node.requested.memory += requests.memory;
    }
    if (node && pod.status.phase === "Running") node.running += 1;
    if (namespace && pod.metadata.namespace !== namespace) continue;
    const entry = { pod, app: appOf(pod), state: verdictOf(pod) };
    shown.push(entry);
    node?.pods.push(entry);
  }
  const sorted = [...nodes.values()].sort((a, b) => compareNames(a.name, b.name));
  for (const node of sorted) node.pods.sort(byApp);
  return {
    nodes: sorted,
    pods: shown,
    showsNamespaces: !namespace,
    services: services
      .filter((service) => !namespace || service.metadata.namespace === namespace)
      .map((service) => serviceEntry(service, objects, backends, network))
      .map((entry) => withWorkload(entry, shown, projects))
      .sort((a, b) => compareNamespaces(a.namespace, b.namespace) || isSystem(a) - isSystem(b) || compareNames(a.name, b.name)),
    byHealth: Object.keys(HEALTH).map((health) => [health, shown.filter((entry) => entry.state.health === health)]),
  };
}

/** Whether a service belongs to the cluster itself. Such services are listed last. */
const isSystem = ({ name, namespace }) => namespace === "kube-system" || (namespace === "default" && name === "kubernetes");
const compareNamespaces = (a, b) => a.startsWith("kube-") - b.startsWith("kube-") || compareNames(a, b);
const byApp = (a, b) =>
  compareNamespaces(a.pod.metadata.namespace, b.pod.metadata.namespace) || compareNames(a.app, b.app) || compareNames(a.pod.metadata.name, b.pod.metadata.name);

function nodeEntry(node) {
  const allocatable = node.status?.allocatable ?? {};
  return {
    name: node.metadata.name,
    object: node,
    ready: isTrue(node, "Ready"),
    cordoned: Boolean(node.spec?.unschedulable),
    cpu: parseQuantity(allocatable.cpu),
    memory: parseQuantity(allocatable.memory),
    requested: { cpu: 0, memory: 0 },
    running: 0, // in all namespaces
    pods: [],
  };
}

/** A node that is known only from its pods: it was deleted, or the user may not list nodes. */
function unknownNode(name) {
  return { name, object: null, ready: true, cordoned: false, cpu: 0, memory: 0, requested: { cpu: 0, memory: 0 }, running: 0, pods: [] };
}

/** The name of a pod's workload, such as its Deployment or Job, or else of the pod itself. */
export function appOf(pod) {
  const owner = pod.metadata.ownerReferences?.find((reference) => reference.controller);
  if (!owner) return pod.metadata.labels?.run ?? pod.metadata.name;
  const hash = pod.metadata.labels?.["pod-template-hash"];
  return hash && owner.name.endsWith(`-${hash}`) ? owner.name.slice(0, -hash.length - 1) : owner.name;
}

/** A service with its addresses, endpoints and routes, and the URLs that lead to it. */
function serviceEntry(service, { slices, ingresses, services }, backends, network) {
  const { name, namespace } = service.metadata;
  const endpoints = slices
    .filter((slice) => slice.metadata.namespace === namespace)
    .filter((slice) => slice.metadata.labels?.["kubernetes.io/service-name"] === name)
    .flatMap((slice) => slice.endpoints ?? []);
  const isReady = (endpoint) => endpoint.conditions?.ready !== false;
  const podUid = (endpoint) => endpoint.targetRef?.uid;
  const routes = [
    ...ingresses.filter((ingress) => ingress.metadata.namespace === namespace).flatMap((ingress) => ingressRoutes(ingress, name, services)),
    ...backends.filter((backend) => isSame(backend.service, service)),
  ].map((route) => ({ ...route, urls: urlsOf(route.targets.filter(Boolean), network) }));
  const isServed = endpoints.some(isReady) && !(namespace === "default" && name === "kubernetes");
  const routeUrls = routes.flatMap((route) => route.urls);
  const hasOwnUrls = service.spec.type !== "ClusterIP" || !routeUrls.length;
  return {
    name,
    namespace,
    service,
    readyPods: new Set(endpoints.filter(isReady).map(podUid).filter(Boolean)),
    unreadyPods: new Set(endpoints.filter((endpoint) => !isReady(endpoint)).map(podUid).filter(Boolean)),
    otherEndpoints: endpoints.filter((endpoint) => isReady(endpoint) && !podUid(endpoint)).length,
    addresses: addressesOf(service),
    routes,
    urls: isServed ? [...new Set([...routeUrls, ...(hasOwnUrls ? urlsOf(serviceTargets(service), network) : [])])] : [],
  };
}

/** Add three fields to the entry of a service: its `pods`, unless they are all ready, the `projectHealth` that `ctl dev`
 * reports for it, and `appUrl`, which is the one URL to show unless a project already shows one. */
function withWorkload(entry, pods, projects) {
  const hasProjects = projects.some(({ isOnEngine }) => !isOnEngine);
  const needsPods = hasProjects || !entry.readyPods.size || entry.unreadyPods.size > 0;
  const selected = new Set(needsPods ? selectedBy(entry.service, pods.map(({ pod }) => pod)) : []);
  const own = pods.filter(({ pod }) => selected.has(pod));
  const isOwn = ({ namespace, name }) => namespace === entry.namespace && own.some(({ pod }) => pod.metadata.name === name);
  const isNamed = (workload) => workload?.namespace === entry.namespace && [entry.name, ...Object.values(entry.service.spec.selector ?? {})].includes(workload.name);
  const app = projects.flatMap(({ services }) => services).find((service) => service.pods.some(isOwn) || isNamed(service.workload));
  return { ...entry, pods: own, projectHealth: app?.health, appUrl: app?.url ? null : entry.urls[0] };
}

/** The backends of HTTPRoutes or GRPCRoutes, each with its route and the address of the route's Gateway. */
function routeBackends(routes, plural, gateways, services) {
  return routes.flatMap((route) => {
    const [address = ""] = parentsOf(route).flatMap((parent) => gatewayAddresses(gateways.find((gateway) => isSame(gateway, parent))));
    const targetsOf = ({ path }) => (plural === "httproutes" && path ? routeTargets(route, path, gateways, services) : []);
    return backendsOf(route).map((backend) => ({ ...backend, object: route, plural, address, targets: targetsOf(backend) }));
  });
}

function addressesOf(service) {
  const { spec } = service;
  if (spec.type === "ExternalName") return [spec.externalName];
  const ports = [...new Set((spec.ports ?? []).map(({ port }) => port))];
  const external = externalAddresses(service);
  const hosts = external.length ? external : [spec.clusterIP === "None" ? "headless" : spec.clusterIP];
  return hosts.flatMap((host) => ports.map((port) => `${host}:${port}`));
}

/** The rules of an Ingress that lead to the service with this name. */
function ingressRoutes(ingress, name, services) {
  const leads = (backend) => backend?.service?.name === name;
  const [address = ""] = externalAddresses(ingress);
  const route = (text, host = "", path = "") => ({ object: ingress, plural: "ingresses", text, address, targets: [ingressTarget(ingress, host, path, services)] });
  const byRule = (ingress.spec.rules ?? []).flatMap(({ host, http }) =>
    (http?.paths ?? []).filter(({ backend }) => leads(backend)).map(({ path }) => route(`${host ?? "any host"}${path ?? "/"}`, host, path)),
  );
  return leads(ingress.spec.defaultBackend) ? [...byRule, route("default backend")] : byRule;
}

/** The pods that a workload or a service selects. */
export function selectedBy({ metadata, spec: { selector } }, pods) {
  if (!selector) return [];
  const isPlain = Object.values(selector).every((value) => typeof value === "string");
  const { matchLabels = {}, matchExpressions = [] } = isPlain ? { matchLabels: selector } : selector;
  const rules = [...Object.entries(matchLabels).map(([key, value]) => ({ key, operator: "In", values: [value] })), ...matchExpressions];
  const matches = (labels, { key, operator, values }) => (values?.length ? values.includes(labels[key]) : key in labels) !== operator.includes("Not");
  return pods.filter((pod) => pod.metadata.namespace === metadata.namespace && rules.every((rule) => matches(pod.metadata.labels ?? {}, rule)));
}
