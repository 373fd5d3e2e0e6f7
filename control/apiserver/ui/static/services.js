// The list of services, with their URLs and endpoints. Hovering over one highlights its pods in the node overview.

import { byId, el, reconcile, setAttribute, setChildren, setText } from "./dom.js";
import { linkTo } from "./links.js";
import { highlight } from "./nodes.js";
import { count } from "./quantities.js";

const rows = new Map(); // by the service's uid
const headings = new Map(); // by namespace

/** Draw the services of a model, optionally below a heading for each namespace. */
export function drawServices(services, showsNamespaces) {
  const section = byId("services");
  section.hidden = !services.length;
  const current = new Set(services.map((entry) => entry.service.metadata.uid));
  for (const uid of rows.keys()) if (!current.has(uid)) rows.delete(uid);
  const isFirst = (index) => showsNamespaces && services[index].namespace !== services[index - 1]?.namespace;
  for (const name of headings.keys()) if (!services.some(({ namespace }) => namespace === name)) headings.delete(name);
  const items = services.flatMap((entry, index) => (isFirst(index) ? [heading(entry.namespace), serviceRow(entry)] : serviceRow(entry)));
  setChildren(section.querySelector("ul"), items);
}

function heading(namespace) {
  if (!headings.has(namespace)) headings.set(namespace, el("li", { class: "group" }, el("h3", { class: "namespace" }, namespace)));
  return headings.get(namespace);
}

function serviceRow(entry) {
  const { uid } = entry.service.metadata;
  let parts = rows.get(uid);
  if (!parts) {
    parts = Object.fromEntries(["routes", "addresses", "urls", "endpoints"].map((name) => [name, el("span", { class: name })]));
    const link = el("a", { href: linkTo(entry.service, "services") }, entry.name);
    parts.root = el("li", {}, el("span", { class: "service" }, parts.routes, link, parts.addresses), parts.urls, parts.endpoints);
    const mark = () => highlight(parts.readyPods);
    for (const name of ["pointerenter", "focusin"]) parts.root.addEventListener(name, mark);
    for (const name of ["pointerleave", "focusout"]) parts.root.addEventListener(name, () => highlight(null));
    rows.set(uid, parts);
  }
  parts.readyPods = entry.readyPods;
  reconcile(parts.routes, entry.routes.map(routeLink));
  reconcile(parts.urls, appLinks(entry.appUrl ? [entry.appUrl] : []));
  setText(parts.addresses, entry.addresses.join(", "));
  setText(parts.endpoints, endpointSummary(entry));
  setAttribute(parts.endpoints, "data-health", entry.state.health);
  return parts.root;
}

const routeLink = ({ object, plural, text, address }, index, all) =>
  el("span", {}, el("a", { href: linkTo(object, plural), title: address ? `at ${address}` : "has no address yet" }, text), index < all.length - 1 ? ", " : " → ");

/** Links that open URLs of urls.js in a new tab, which has no access to this one. */
export const appLinks = (urls) => urls.map((url) => el("a", { class: "app-link", href: url, target: "_blank", rel: "noopener noreferrer" }, url));

/** A summary of a service's endpoints. */
export function endpointSummary({ readyPods, unreadyPods, otherEndpoints, state }) {
  if (!readyPods.size && ["starting", "completed"].includes(state.health)) return state.message;
  const parts = [];
  if (readyPods.size) parts.push(count(readyPods.size, "ready pod"));
  if (otherEndpoints) parts.push(count(otherEndpoints, "non-pod endpoint"));
  if (unreadyPods.size) parts.push(`${unreadyPods.size} not ready`);
  return parts.join(", ") || state.message;
}
