// The list of services, with their addresses and endpoints. Hovering over one highlights its pods in the node overview.

import { arrange, byId, el, say } from "./dom.js";
import { count } from "./quantities.js";
import { highlight, linkTo } from "./picture.js";

const items = new Map();

/** Draw services of a model. */
export function drawWays(services) {
  const section = byId("ways");
  section.hidden = !services.length;
  const alive = new Set(services.map((each) => each.service.metadata.uid));
  for (const uid of items.keys()) if (!alive.has(uid)) items.delete(uid);
  arrange(section.querySelector("ul"), services.map(way));
}

function way(each) {
  const { uid } = each.service.metadata;
  let parts = items.get(uid);
  if (!parts) {
    const [link, routes] = [el("a", { href: linkTo(each.service, "services") }, each.name), el("span", { class: "routes" })];
    parts = { link, routes, addresses: el("span", { class: "addresses" }), answer: el("span", { class: "answer" }) };
    parts.root = el("li", {}, el("span", { class: "in" }, routes, link, parts.addresses), parts.answer);
    const mark = () => highlight(parts.answering);
    for (const name of ["pointerenter", "focusin"]) parts.root.addEventListener(name, mark);
    for (const name of ["pointerleave", "focusout"]) parts.root.addEventListener(name, () => highlight(null));
    items.set(uid, parts);
  }
  parts.answering = each.answering;
  const key = JSON.stringify(each.routes.map(({ object, text, address }) => [object.metadata.uid, text, address]));
  if (parts.key !== key) {
    parts.key = key;
    arrange(parts.routes, each.routes.map(routeLink));
  }
  say(parts.addresses, each.addresses.join(", "));
  say(parts.answer, answers(each));
  parts.root.classList.toggle("mute", answers(each).startsWith("no endpoints"));
  return parts.root;
}

const routeLink = ({ object, plural, text, address }, index, all) =>
  el("span", {}, el("a", { href: linkTo(object, plural), title: address ? `at ${address}` : "has no address yet" }, text), index < all.length - 1 ? ", " : " → ");

/** The cluster's DNS, its Ingresses and Gateways have no pods: the proxy of each node serves them. */
export const isBuiltIn = ({ metadata, spec }) =>
  !spec.selector && (metadata.namespace === "kube-system" || metadata.labels?.["app.kubernetes.io/managed-by"] === "knarr-gateway");

/** A summary of a service's endpoints. */
export function answers({ answering, silent, others, service }) {
  if (service.spec.type === "ExternalName") return "external name";
  const parts = [];
  if (answering.size) parts.push(count(answering.size, "ready pod"));
  if (others) parts.push(count(others, "non-pod endpoint"));
  if (silent.size) parts.push(`${silent.size} not ready`);
  if (parts.length) return parts.join(", ");
  if (isBuiltIn(service)) return "served by every node";
  return service.spec.selector ? "no endpoints: no pod matches its selector" : "no endpoints";
}
