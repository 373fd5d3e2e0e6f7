// The list of services, with their URLs and endpoints. Hovering over one highlights its pods in the node overview.

import { byId, el, reconcile, setChildren, setText } from "./dom.js";
import { linkTo } from "./links.js";
import { highlight } from "./nodes.js";
import { count } from "./quantities.js";

const MAX_URLS = 2;

const rows = new Map(); // by the service's uid

/** Draw the services of a model. */
export function drawServices(services) {
  const section = byId("services");
  section.hidden = !services.length;
  const current = new Set(services.map((entry) => entry.service.metadata.uid));
  for (const uid of rows.keys()) if (!current.has(uid)) rows.delete(uid);
  setChildren(section.querySelector("ul"), services.map(serviceRow));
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
  reconcile(parts.urls, appLinks(entry.urls.slice(0, MAX_URLS)));
  setText(parts.addresses, entry.addresses.join(", "));
  setText(parts.endpoints, endpointSummary(entry));
  parts.root.classList.toggle("no-endpoints", endpointSummary(entry).startsWith("no endpoints"));
  return parts.root;
}

const routeLink = ({ object, plural, text, address }, index, all) =>
  el("span", {}, el("a", { href: linkTo(object, plural), title: address ? `at ${address}` : "has no address yet" }, text), index < all.length - 1 ? ", " : " → ");

/** Links that open URLs of urls.js in a new tab, which has no access to this one. */
export const appLinks = (urls) => urls.map((url) => el("a", { class: "app-link", href: url, target: "_blank", rel: "noopener noreferrer" }, url));

/** The cluster's DNS, its Ingresses and Gateways have no pods: the proxy of each node serves them. */
const isBuiltIn = ({ metadata, spec }) =>
  !spec.selector && (metadata.namespace === "kube-system" || metadata.labels?.["app.kubernetes.io/managed-by"] === "knarr-gateway");

/** A summary of a service's endpoints. */
export function endpointSummary({ readyPods, unreadyPods, otherEndpoints, service }) {
  if (service.spec.type === "ExternalName") return "external name";
  const parts = [];
  if (readyPods.size) parts.push(count(readyPods.size, "ready pod"));
  if (otherEndpoints) parts.push(count(otherEndpoints, "non-pod endpoint"));
  if (unreadyPods.size) parts.push(`${unreadyPods.size} not ready`);
  if (parts.length) return parts.join(", ");
  if (isBuiltIn(service)) return "served by every node";
  return service.spec.selector ? "no endpoints: no pod matches its selector" : "no endpoints";
}
