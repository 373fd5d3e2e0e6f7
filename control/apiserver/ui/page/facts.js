// The overview tab of the details panel: status, events, resource usage and properties.

import { actions } from "./actions.js";
import { chart } from "./charts.js";
import { el, renew } from "./dom.js";
import { addressesOf, backendsOf, conditionsOf, parentsOf } from "./gateways.js";
import { VERSIONS, pluralOf } from "./kinds.js";
import { appOf } from "./model.js";
import { moment, now } from "./past.js";
import { linkTo } from "./picture.js";
import { count, duration, number, processors, reserved, size } from "./quantities.js";
import { answers } from "./ways.js";
import { changes, reasons, steps, timeline, tree } from "./why.js";
import { compare, machineState, refusal, stateOf, timeOf } from "./words.js";

/** Short texts for routine events. All other events show their message. */
const ORDINARY = {
  Scheduled: (event) => `Scheduled to ${/ to (\S+)$/.exec(event.message)?.[1] ?? "a node"}.`,
  Pulling: () => "Pulling the image.",
  Pulled: (event) => (/already present/.test(event.message) ? "The image is already present on the node." : "Pulled the image."),
  Created: () => "Created the container.",
  Started: () => "Started the container.",
  Killing: () => "Stopping the container.",
  FailedScheduling: (event) => refusal(event.message).sentence,
};

/** Render the overview of `object` into `body`. All values come from story.js. */
export function tell(body, about) {
  const { object, remark, plural } = about;
  const parts = [remark && el("p", { class: "remark" }, remark)];
  if (object) parts.push(...(TELLERS[plural] ?? others)(about));
  if (object && !about.isGone) parts.push(actions(about));
  parts.push(tree(about.answer), happened(about));
  if (object) parts.push(timeline(about.answer), changes(about.answer), conditions(object), labels(object));
  renew(body, parts.flat().filter(Boolean));
}

const untilShown = (samples = []) => samples.filter(({ at }) => at <= now());

/** The scale of a chart if the pod has neither request nor limit, and the user may not read its node. */
const SCALES = { cpu: [1, "for comparison"], memory: [2 ** 30, "for comparison"] };

const TELLERS = { pods: ofPod, nodes: ofMachine, services: ofService, ingresses: ofIngress, gateways: ofGateway, httproutes: ofRoute, grpcroutes: ofRoute };

/** The status, its reasons, and the next steps. The server's explanation (`answer`) takes precedence over the UI's own. */
function sentence(state, answer) {
  const next = state.next && el("p", { class: "next" }, el("b", {}, "Next: "), state.next);
  const { isProblem, summary, lastLine } = answer.why ?? {};
  const mood = isProblem && state.mood === "ready" ? "failing" : state.mood;
  const detail = isProblem ? !summary.includes(lastLine) && `The last line of its log: ${lastLine}` : state.detail;
  return [
    el("p", { class: "sentence", "data-mood": mood }, isProblem ? summary : state.sentence),
    detail && el("p", { class: "detail" }, detail),
    steps(answer) ?? (!moment() && next),
    reasons(answer),
  ];
}

function ofPod({ object: pod, model, usage, answer }) {
  const machine = model.machines.find((each) => each.name === pod.spec.nodeName);
  const state = stateOf(pod, machine);
  const { name, namespace, uid } = pod.metadata;
  const samples = untilShown(usage.pods.get(`${namespace}/${name}`));
  const limit = (what) => {
    if (pod.spec.resources?.limits?.[what]) return number(pod.spec.resources.limits[what]);
    const all = pod.spec.containers.map((each) => number(each.resources?.limits?.[what]));
    return all.every(Boolean) ? all.reduce((sum, each) => sum + each, 0) : 0;
  };
  const marks = (what) => {
    const own = [[reserved(pod)[what], "requested"], [limit(what), "limit"]];
    return own.some(([value]) => value) ? own : [machine?.[what] ? [machine[what], "allocatable on its node"] : SCALES[what]];
  };
  const ways = model.services.filter((each) => each.answering.has(uid) || each.silent.has(uid));
  return [
    sentence(state, answer),
    state.mood === "waiting" && !answer.why && compared(pod, model.machines),
    samples.length > 0 && chart("CPU", samples, "cpu", marks("cpu"), processors),
    samples.length > 0 && chart("Memory", samples, "memory", marks("memory"), size),
    facts({
      Node: pod.spec.nodeName && el("a", { href: linkTo({ metadata: { name: pod.spec.nodeName } }, "nodes") }, pod.spec.nodeName),
      "Controlled by": owner(pod),
      Services: ways.length > 0 && ways.flatMap((each) => [el("a", { href: linkTo(each.service, "services") }, each.name), " "]),
      IP: pod.status.podIP,
      Image: pod.spec.containers.map((each) => each.image).join(", "),
    }),
  ].flat();
}

function compared(pod, machines) {
  const groups = compare(pod, machines.filter((each) => each.node));
  return el("ul", { class: "machines" }, groups.map((each) => el("li", {}, el("b", {}, each.machines), ` ${each.lacks}`)));
}

function owner({ metadata }) {
  const reference = metadata.ownerReferences?.find((each) => each.controller);
  if (!reference) return "none: the pod is not replaced if it terminates";
  const hash = metadata.labels?.["pod-template-hash"];
  const isCopy = reference.kind === "ReplicaSet" && hash;
  const kind = isCopy ? "Deployment" : reference.kind;
  const name = isCopy ? appOf({ metadata }) : reference.name;
  const plural = pluralOf(kind);
  const text = `${kind.toLowerCase()} ${name}`;
  if (!(plural in VERSIONS)) return text;
  return el("a", { href: linkTo({ metadata: { name, namespace: metadata.namespace } }, plural) }, text);
}

function ofMachine({ object: node, model, usage, answer }) {
  const machine = model.machines.find((each) => each.name === node.metadata.name);
  if (!machine) return [];
  const said = machineState(machine);
  const samples = untilShown(usage.nodes.get(machine.name));
  const marks = (what) => [[machine.reserved[what], "requested"], [machine[what], "allocatable"]];
  const { nodeInfo = {}, addresses = [] } = node.status;
  return [
    sentence({ sentence: said ? `The node ${said}.` : `The node is ready and runs ${count(machine.pods.length, "pod")}.`, mood: machine.ready ? "ready" : "failing" }, answer),
    samples.length > 0 && chart("CPU", samples, "cpu", marks("cpu"), processors),
    samples.length > 0 && chart("Memory", samples, "memory", marks("memory"), size),
    facts({
      Address: addresses.find((each) => each.type === "InternalIP")?.address,
      System: [nodeInfo.osImage, nodeInfo.kernelVersion, nodeInfo.architecture].filter(Boolean).join(", "),
      Version: nodeInfo.kubeletVersion,
    }),
  ].flat();
}

function ofService({ object: service, model, answer }) {
  const way = model.services.find((each) => each.service.metadata.uid === service.metadata.uid);
  if (!way) return [];
  const said = answers(way);
  const isMute = said.startsWith("no endpoints");
  const next = isMute && "Compare the service's selector with the labels of the pods that it should select.";
  const answering = model.pods.filter(({ pod }) => way.answering.has(pod.metadata.uid) || way.silent.has(pod.metadata.uid));
  return [
    sentence({ sentence: `${said[0].toUpperCase()}${said.slice(1)}.`, mood: isMute ? "waiting" : "ready", next }, answer),
    facts({
      "DNS name": `${service.metadata.name}.${service.metadata.namespace}`,
      Addresses: way.addresses.join(", "),
      Selector: Object.entries(service.spec.selector ?? {}).map(([key, value]) => `${key}=${value}`).join(", "),
      Pods: answering.length > 0 && answering.flatMap(({ pod }) => [el("a", { href: linkTo(pod) }, pod.metadata.name), el("br")]),
    }),
  ].flat();
}

function ofIngress({ object: ingress, model, answer }) {
  const routes = model.services.flatMap((way) => way.routes.filter((each) => each.object.metadata.uid === ingress.metadata.uid).map((each) => ({ ...each, way })));
  const address = routes[0]?.address;
  return [
    sentence({ sentence: address ? `The Ingress is served at ${address}.` : "The Ingress has no address yet.", mood: address ? "ready" : "waiting" }, answer),
    facts(Object.fromEntries(routes.map(({ text, way }) => [text, el("a", { href: linkTo(way.service, "services") }, way.name)]))),
  ].flat();
}

/** The status of an object that only the server can explain. */
const explained = (answer) => (answer.why ? sentence({ sentence: answer.why.summary, mood: "ready" }, answer) : []);

const lines = (items) => items.length > 0 && items.flatMap((item) => [item, el("br")]).flat();

function ofGateway({ object: gateway, answer }) {
  const { gatewayClassName: name, listeners = [] } = gateway.spec ?? {};
  return [
    explained(answer),
    facts({
      Class: name && el("a", { href: linkTo({ metadata: { name } }, "gatewayclasses") }, name),
      Addresses: addressesOf(gateway).join(", "),
      Listeners: lines(listeners.map((item) => `${item.name}: ${item.protocol}, port ${item.port}${item.hostname ? `, ${item.hostname}` : ""}`)),
    }),
  ].flat();
}

function ofRoute({ object: route, answer }) {
  const link = (object, plural) => el("a", { href: linkTo(object, plural) }, object.metadata.name);
  return [
    explained(answer),
    facts({
      Gateways: lines(parentsOf(route).map((gateway) => link(gateway, "gateways"))),
      Backends: lines(backendsOf(route).map(({ service, text }) => [`${text} → `, link(service, "services")])),
    }),
  ].flat();
}

function others({ object: { spec = {}, status = {} }, answer }) {
  const wanted = spec.replicas ?? status.desiredNumberScheduled ?? spec.completions;
  if (wanted === undefined) return explained(answer);
  const ready = status.readyReplicas ?? status.numberReady ?? status.succeeded ?? 0;
  const mood = ready >= wanted ? "ready" : ready ? "waiting" : "failing";
  const word = spec.completions === undefined ? "ready" : "complete";
  return sentence({ sentence: `${ready} of ${wanted} pods are ${word}.`, mood }, answer);
}

function happened({ events, object }) {
  const sorted = [...events].sort((a, b) => timeOf(a) - timeOf(b));
  const last = sorted.filter((event, place) => event.reason !== "FailedScheduling" || sorted[place + 1]?.reason !== event.reason);
  const first = object ? Date.parse(object.metadata.creationTimestamp) : 0;
  const created = object && el("li", {}, el("time", {}, `${duration(now() - first)} ago`), el("span", {}, "Created."));
  const items = last.map((event) => {
    const times = event.count > 1 ? ` (${event.count} times)` : "";
    const text = ORDINARY[event.reason]?.(event) ?? event.message;
    const when = el("time", { datetime: new Date(timeOf(event)).toISOString() }, `${duration(now() - timeOf(event))} ago`);
    return el("li", { class: event.type === "Warning" && "warning" }, when, el("span", {}, text, times));
  });
  return [el("h3", {}, "Events"), el("ol", { class: "events" }, created, items)];
}

function facts(rows) {
  const filled = Object.entries(rows).filter(([, value]) => value);
  return filled.length > 0 && el("dl", {}, filled.flatMap(([name, value]) => [el("dt", {}, name), el("dd", {}, value)]));
}

/** The object's status conditions. */
function conditions(object) {
  const rows = conditionsOf(object).map((each) =>
    el("tr", {}, el("th", { scope: "row" }, each.type), el("td", {}, each.status), el("td", {}, each.message || each.reason || "")),
  );
  return rows.length > 0 && el("details", {}, el("summary", {}, "Conditions"), el("table", {}, rows));
}

function labels({ metadata }) {
  const items = Object.entries(metadata.labels ?? {}).map(([key, value]) => el("li", {}, `${key}=${value}`));
  return items.length > 0 && el("details", {}, el("summary", {}, "Labels"), el("ul", { class: "labels" }, items));
}
