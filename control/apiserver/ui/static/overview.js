// The overview tab of the details panel: status, events, resource usage and properties.

import { actions, command } from "./actions.js";
import { chart } from "./charts.js";
import { el, properties, reconcile } from "./dom.js";
import { addressesOf, backendsOf, conditionsOf, parentsOf } from "./gateways.js";
import { WORKLOADS, pluralWithDetails, singularOf } from "./kinds.js";
import { linkTo } from "./links.js";
import { appOf, selectedBy } from "./model.js";
import { count, formatBytes, formatCpu, formatDuration, parseQuantity, podRequests } from "./quantities.js";
import { appLinks, endpointSummary } from "./services.js";
import { describe, describePod, nodeState, timeOf } from "./status.js";
import { now } from "./timetravel.js";
import { changes, reasons, steps, timeline, tree } from "./why.js";

/** Short texts for routine events. All other events show their message. */
const ROUTINE_EVENTS = {
  Scheduled: (event) => `Scheduled to ${/ to (\S+)$/.exec(event.message)?.[1] ?? "a node"}.`,
  Pulling: () => "Pulling the image.",
  Pulled: (event) => (/already present/.test(event.message) ? "The image is already present on the node." : "Pulled the image."),
  Created: () => "Created the container.",
  Started: () => "Started the container.",
  Killing: () => "Stopping the container.",
};

/** Render the overview of `object` into `body`. All values come from details.js. */
export function renderOverview(body, context) {
  const { object, remark, plural } = context;
  const parts = [remark && el("p", { class: "remark" }, remark)];
  if (object) parts.push(...(OVERVIEWS[plural] ?? (WORKLOADS.includes(plural) ? ofWorkload : ofOtherKind))(context));
  if (object && !context.isGone) parts.push(actions(context));
  parts.push(tree(context.insight), eventList(context));
  if (object) parts.push(timeline(context.insight), changes(context.insight), conditions(object), labels(object));
  reconcile(body, parts.flat().filter(Boolean));
}

const untilShown = (samples = []) => samples.filter(({ at }) => at <= now());

const OVERVIEWS = { pods: ofPod, nodes: ofNode, services: ofService, ingresses: ofIngress, gateways: ofGateway, httproutes: ofRoute, grpcroutes: ofRoute };

/** Render the findings of `ctl why`. If there are none, as for a past moment, render `state` instead. */
function statusBlock(state, insight) {
  const { isProblem, isProgressing, observations, summary, errorLine, lastLine } = insight.why ?? {};
  const line = errorLine || lastLine;
  if (isProgressing) return [el("p", { class: "summary", "data-health": "starting" }, summary), reasons(insight)];
  const health = isProblem && !state.isProblem ? "failing" : state.health;
  const isExplained = isProblem || observations?.length > 0 || (insight.why && state.health && state.health !== "ready");
  const detail = isExplained ? !summary.includes(line) && `From its log: ${line}` : state.detail;
  return [
    el("p", { class: "summary", "data-health": health }, isExplained ? summary : state.summary),
    detail && el("p", { class: "detail" }, detail),
    steps(insight),
    reasons(insight),
  ];
}

function ofPod({ object: pod, verdict, model, usage, insight }) {
  const node = model.nodes.find((candidate) => candidate.name === pod.spec.nodeName);
  const { name, namespace, uid } = pod.metadata;
  const samples = untilShown(usage.pods.get(`${namespace}/${name}`));
  const limit = (what) => {
    if (pod.spec.resources?.limits?.[what]) return parseQuantity(pod.spec.resources.limits[what]);
    const all = pod.spec.containers.map((container) => parseQuantity(container.resources?.limits?.[what]));
    return all.every(Boolean) ? all.reduce((sum, value) => sum + value, 0) : 0;
  };
  const marks = (what) => {
    const own = [[podRequests(pod)[what], "requested"], [limit(what), "limit"]];
    return own.some(([value]) => value) ? own : [[node?.[what], "allocatable on its node"]];
  };
  const services = model.services.filter((service) => service.readyPods.has(uid) || service.unreadyPods.has(uid));
  return [
    verdict && statusBlock(describePod(pod, verdict), insight),
    samples.length > 0 && chart("CPU", samples, "cpu", marks("cpu"), formatCpu),
    samples.length > 0 && chart("Memory", samples, "memory", marks("memory"), formatBytes),
    properties({
      Node: pod.spec.nodeName && el("a", { href: linkTo({ metadata: { name: pod.spec.nodeName } }, "nodes") }, pod.spec.nodeName),
      "Controlled by": owner(pod),
      Services: services.length > 0 && services.flatMap((entry) => [el("a", { href: linkTo(entry.service, "services") }, entry.name), " "]),
      IP: pod.status.podIP,
      Image: pod.spec.containers.map((container) => container.image).join(", "),
    }),
  ].flat();
}

function owner({ metadata }) {
  const reference = metadata.ownerReferences?.find((candidate) => candidate.controller);
  if (!reference) return "none: the pod is not replaced if it terminates";
  const hash = metadata.labels?.["pod-template-hash"];
  const isOfDeployment = reference.kind === "ReplicaSet" && hash;
  const kind = isOfDeployment ? "Deployment" : reference.kind;
  const name = isOfDeployment ? appOf({ metadata }) : reference.name;
  const plural = pluralWithDetails({ apiVersion: reference.apiVersion, kind });
  const text = `${kind.toLowerCase()} ${name}`;
  if (!plural) return text;
  return el("a", { href: linkTo({ metadata: { name, namespace: metadata.namespace } }, plural) }, text);
}

function ofNode({ object, verdict, model, usage, insight }) {
  const node = model.nodes.find((candidate) => candidate.name === object.metadata.name);
  if (!node) return [];
  const description = nodeState(node);
  const samples = untilShown(usage.nodes.get(node.name));
  const marks = (what) => [[node.requested[what], "requested"], [node[what], "allocatable"]];
  const { nodeInfo = {}, addresses = [] } = object.status;
  return [
    statusBlock({ summary: description ? `The node ${description}.` : `The node is ready${model.hasAllPods ? ` and runs ${count(node.running, "pod")}` : ""}.`, ...verdict }, insight),
    samples.length > 0 && chart("CPU", samples, "cpu", marks("cpu"), formatCpu),
    samples.length > 0 && chart("Memory", samples, "memory", marks("memory"), formatBytes),
    properties({
      Address: addresses.find((entry) => entry.type === "InternalIP")?.address,
      System: [nodeInfo.osImage, nodeInfo.kernelVersion, nodeInfo.architecture].filter(Boolean).join(", "),
      Version: nodeInfo.kubeletVersion,
    }),
  ].flat();
}

function ofService(context) {
  const { object: service, model, insight } = context;
  const entry = model.services.find((candidate) => candidate.service.metadata.uid === service.metadata.uid);
  if (!entry) return serverStatus(context);
  const description = endpointSummary(entry);
  const selected = model.pods.filter(({ pod }) => entry.readyPods.has(pod.metadata.uid) || entry.unreadyPods.has(pod.metadata.uid));
  return [
    statusBlock({ summary: `${description[0].toUpperCase()}${description.slice(1)}.`, ...entry.state }, insight),
    entry.state.reason === "Forbidden" && insight.why && el("p", { class: "remark" }, description),
    properties({
      URL: entry.urls.length ? appLinks(entry.urls) : entry.readyPods.size > 0 && portForward(service),
      "DNS name": `${service.metadata.name}.${service.metadata.namespace}`,
      Addresses: entry.addresses.join(", "),
      Selector: Object.entries(service.spec.selector ?? {}).map(([key, value]) => `${key}=${value}`).join(", "),
      Pods: selected.length > 0 && selected.flatMap(({ pod }) => [el("a", { href: linkTo(pod) }, pod.metadata.name), el("br")]),
    }),
  ].flat();
}

const namespaceFlag = ({ metadata }) => ` -n ${metadata.namespace}`;

/** The command that makes a service reachable. */
function portForward(service) {
  const port = service.spec.ports?.find(({ protocol = "TCP" }) => protocol === "TCP")?.port;
  if (port && service.spec.clusterIP !== "None") return command(`ctl url service/${service.metadata.name}${namespaceFlag(service)}`);
  return port && command(`ctl port-forward service/${service.metadata.name}${namespaceFlag(service)} ${port < 1024 ? 8080 : port}:${port}`);
}

/** The rules of an Ingress or a route, each with the `entry` of its service. */
const routesOf = (object, model) =>
  model.services.flatMap((entry) => entry.routes.filter((route) => route.object.metadata.uid === object.metadata.uid).map((route) => ({ ...route, entry })));

/** Links to an Ingress or a route. If a browser cannot reach it, the command that shows how curl can. */
function routeLinks({ object, plural, model }) {
  const urls = [...new Set(routesOf(object, model).flatMap((route) => route.urls))];
  return urls.length ? appLinks(urls) : command(`ctl url ${singularOf(plural)}/${object.metadata.name}${namespaceFlag(object)}`);
}

function ofIngress(context) {
  const { object: ingress, model, insight } = context;
  const routes = routesOf(ingress, model);
  const address = routes[0]?.address;
  return [
    statusBlock({ summary: address ? `The Ingress is served at ${address}.` : "The Ingress has no address yet.", ...context.verdict }, insight),
    properties({ URL: routeLinks(context), ...Object.fromEntries(routes.map(({ text, entry }) => [text, el("a", { href: linkTo(entry.service, "services") }, entry.name)])) }),
  ].flat();
}

/** The status of an object for which the UI has no summary of its own. */
function serverStatus({ plural, verdict, insight }) {
  if (insight.why) return statusBlock({ ...verdict, summary: insight.why.summary }, insight);
  return verdict?.health ? statusBlock(describe(singularOf(plural), verdict), insight) : [];
}

const lines = (items) => items.length > 0 && items.flatMap((item) => [item, el("br")]).flat();

function ofGateway(context) {
  const { object: gateway } = context;
  const { gatewayClassName: name, listeners = [] } = gateway.spec ?? {};
  return [
    serverStatus(context),
    properties({
      Class: name && el("a", { href: linkTo({ metadata: { name } }, "gatewayclasses") }, name),
      Addresses: addressesOf(gateway).join(", "),
      Listeners: lines(listeners.map((item) => `${item.name}: ${item.protocol}, port ${item.port}${item.hostname ? `, ${item.hostname}` : ""}`)),
    }),
  ].flat();
}

function ofRoute(context) {
  const { object: route } = context;
  const link = (object, plural) => el("a", { href: linkTo(object, plural) }, object.metadata.name);
  return [
    serverStatus(context),
    properties({
      URL: routeLinks(context),
      Gateways: lines(parentsOf(route).map((gateway) => link(gateway, "gateways"))),
      Backends: lines(backendsOf(route).map(({ service, text }) => [`${text} → `, link(service, "services")])),
    }),
  ].flat();
}

function ofWorkload(context) {
  const { object, verdict, model, insight } = context;
  const { spec = {}, status = {} } = object;
  const desired = spec.replicas ?? status.desiredNumberScheduled ?? spec.completions;
  if (desired === undefined) return serverStatus(context);
  const ready = status.readyReplicas ?? status.numberReady ?? status.succeeded ?? 0;
  const adjective = spec.completions === undefined ? "ready" : "complete";
  const pods = selectedBy(object, model.pods.map(({ pod }) => pod));
  const urls = model.services.filter(({ readyPods }) => pods.some(({ metadata }) => readyPods.has(metadata.uid))).flatMap((entry) => entry.urls);
  return [...statusBlock({ summary: `${ready} of ${desired} pods are ${adjective}.`, ...verdict }, insight), properties({ URL: urls.length > 0 && appLinks(urls) })];
}

/** The UI does not know the schema of other kinds, so it reads only their metadata. */
function ofOtherKind(context) {
  const { object } = context;
  const isControlled = object.metadata.ownerReferences?.some((reference) => reference.controller);
  return [...serverStatus(context), properties({ "Controlled by": isControlled && owner(object) })];
}

function eventList({ events, eventsRefusal, object }) {
  const sorted = [...events].sort((a, b) => timeOf(a) - timeOf(b));
  const last = sorted.filter((event, index) => event.reason !== "FailedScheduling" || sorted[index + 1]?.reason !== event.reason);
  const first = object ? Date.parse(object.metadata.creationTimestamp) : 0;
  const created = first > 0 && el("li", {}, el("time", {}, `${formatDuration(now() - first)} ago`), el("span", {}, "Created."));
  const items = last.map((event) => {
    const times = event.count > 1 ? ` (${event.count} times)` : "";
    const text = ROUTINE_EVENTS[event.reason]?.(event) ?? event.message;
    const when = el("time", { datetime: new Date(timeOf(event)).toISOString() }, `${formatDuration(now() - timeOf(event))} ago`);
    return el("li", { "data-key": event.metadata.uid, class: event.type === "Warning" && "warning" }, when, el("span", {}, text, times));
  });
  return [el("h3", {}, "Events"), el("ol", { class: "events" }, created, items), eventsRefusal && el("p", { class: "remark" }, eventsRefusal)];
}

/** The object's status conditions. */
function conditions(object) {
  const rows = conditionsOf(object).map((condition) =>
    el("tr", {}, el("th", { scope: "row" }, condition.type), el("td", {}, condition.status), el("td", {}, condition.message || condition.reason || "")),
  );
  return rows.length > 0 && el("details", {}, el("summary", {}, "Conditions"), el("table", {}, rows));
}

function labels({ metadata }) {
  const items = Object.entries(metadata.labels ?? {}).map(([key, value]) => el("li", {}, `${key}=${value}`));
  return items.length > 0 && el("details", {}, el("summary", {}, "Labels"), el("ul", { class: "labels" }, items));
}
