// Draws the node overview: a card for each node, with a tile for each pod. An element lives as long as its object, so
// that the browser animates changes, and a thousand pods are cheap to update.

import { byId, el, setAttribute, setChildren, setText, tile } from "./dom.js";
import { linkTo } from "./links.js";
import { formatBytes, formatCpu } from "./quantities.js";
import { HEALTH, nodeState } from "./status.js";

const NORMAL = 150;
const DENSE = 500;

const tiles = new Map(); // by the pod's uid
const cards = new Map(); // by the node's name
let [hovered, filtered] = [null, null]; // the uids of the pods that a service, and the filter, highlight

/** Draw a model of model.js. `usage` has the current usage of nodes, if the cluster measures it. */
export function drawNodes(model, usage) {
  const shown = model.pods.length;
  setAttribute(document.documentElement, "data-density", shown <= NORMAL ? "normal" : shown <= DENSE ? "dense" : "packed");
  const alive = new Set(model.pods.map((entry) => entry.pod.metadata.uid));
  prune(tiles, (uid) => !alive.has(uid));
  const names = new Set(model.nodes.map((node) => node.name));
  prune(cards, (name) => !names.has(name));
  const section = byId("nodes");
  section.hidden = !model.nodes.length;
  setChildren(section.querySelector(".node-grid"), model.nodes.map((node) => nodeCard(node, usage, model.showsNamespaces)));
  drawLegend(section.querySelector(".legend"), model);
}

function prune(map, isGone) {
  for (const key of map.keys()) if (isGone(key)) map.delete(key);
}

function nodeCard(node, usage, showsNamespaces) {
  let parts = cards.get(node.name);
  if (!parts) {
    parts = { state: el("span", { class: "state" }), groups: new Map(), headings: new Map(), workloads: el("div", { class: "workloads" }) };
    parts.cpu = gauge("CPU");
    parts.memory = gauge("Memory");
    const link = el("a", { href: `#/nodes//${encodeURIComponent(node.name)}` }, node.name);
    parts.root = el(
      "article",
      { class: "node", "aria-label": `Node ${node.name}` },
      el("h3", {}, link, " ", parts.state),
      parts.workloads,
      parts.empty = el("p", { class: "empty" }),
      parts.load = el("div", { class: "load" }, parts.cpu.root, parts.memory.root),
    );
    parts.workloads.addEventListener("keydown", moveFocus);
    cards.set(node.name, parts);
  }
  parts.root.classList.toggle("not-ready", !node.ready);
  setText(parts.state, nodeState(node));
  setText(parts.empty, showsNamespaces ? "no pods" : "no pods in this namespace");
  parts.empty.hidden = node.pods.length > 0;
  parts.load.hidden = !node.cpu;
  const used = usage?.nodes.get(node.name)?.at(-1);
  parts.cpu.show(used?.cpu, node.requested.cpu, node.cpu, formatCpu);
  parts.memory.show(used?.memory, node.requested.memory, node.memory, formatBytes);
  drawWorkloads(parts, node.pods, showsNamespaces);
  return parts.root;
}

/** The pods of a node, grouped by namespace and application. */
function drawWorkloads(parts, pods, showsNamespaces) {
  const apps = Map.groupBy ? Map.groupBy(pods, appKey) : grouped(pods);
  prune(parts.groups, (key) => !apps.has(key));
  prune(parts.headings, (namespace) => !pods.some(({ pod }) => pod.metadata.namespace === namespace));
  let previous = "";
  const groups = [...apps].flatMap(([key, entries]) => {
    const { namespace } = entries[0].pod.metadata;
    const isFirst = showsNamespaces && namespace !== previous;
    previous = namespace;
    if (!parts.headings.has(namespace)) parts.headings.set(namespace, el("h4", { class: "namespace" }, namespace));
    let workload = parts.groups.get(key);
    if (!workload) {
      const list = el("ul", { "aria-label": `Pods of ${entries[0].app} in ${namespace}` });
      workload = { list, root: el("div", { class: "workload" }, el("span", { class: "app", title: entries[0].app }, entries[0].app), list) };
      parts.groups.set(key, workload);
    }
    setChildren(workload.list, entries.map(podTile));
    return isFirst ? [parts.headings.get(namespace), workload.root] : workload.root;
  });
  setChildren(parts.workloads, groups);
  const buttons = parts.workloads.getElementsByTagName("a");
  if (buttons.length && !parts.workloads.querySelector('a[tabindex="0"]')) buttons[0].tabIndex = 0;
}

export const appKey = (entry) => `${entry.pod.metadata.namespace}/${entry.app}`;

function grouped(entries) {
  const groups = new Map();
  for (const entry of entries) groups.set(appKey(entry), [...(groups.get(appKey(entry)) ?? []), entry]);
  return groups;
}

function podTile({ pod, state }) {
  const { uid, name } = pod.metadata;
  let item = tiles.get(uid);
  if (!item) {
    item = el("li", {}, el("a", { class: "tile", href: linkTo(pod), tabindex: "-1", "data-uid": uid }));
    tiles.set(uid, item);
  }
  const link = item.firstChild;
  if (link.dataset.health !== state.health) {
    link.dataset.health = state.health;
    setAttribute(link, "aria-label", `${name}: ${HEALTH[state.health].name}`);
    setAttribute(link, "title", `${name}: ${HEALTH[state.health].name}`);
  }
  return item;
}

/** The arrow keys move through the pods of a node, which are a single tab stop. */
function moveFocus(event) {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (!step || !event.target.matches(".tile")) return;
  const all = [...event.currentTarget.getElementsByTagName("a")];
  const next = all[all.indexOf(event.target) + step];
  if (!next) return;
  event.preventDefault();
  event.target.tabIndex = -1;
  next.tabIndex = 0;
  next.focus();
}

/** A bar for the current usage, with a mark at the sum of the pods' requests. */
function gauge(name) {
  const [used, requestedBar, text] = [el("i", { class: "used" }), el("i", { class: "requested" }), el("span")];
  return {
    root: el("div", { class: "gauge" }, el("span", {}, name), text, el("span", { class: "bar", "aria-hidden": "true" }, requestedBar, used)),
    show(now, requested, all, format) {
      if (!all) return;
      used.style.width = `${Math.min(100, (100 * (now ?? 0)) / all)}%`;
      requestedBar.style.width = `${Math.min(100, (100 * requested) / all)}%`;
      const part = now === undefined ? `${format(requested)} of ${format(all)} requested` : `${format(now)} of ${format(all)} used`;
      setText(text, now !== undefined && requested ? `${part}, ${format(requested)} requested` : part);
    },
  };
}

function drawLegend(list, { byHealth }) {
  const used = byHealth.filter(([health, entries]) => entries.length && health !== "pending").reverse();
  const key = used.map(([health]) => health).join();
  if (list.dataset.key === key) return;
  list.dataset.key = key;
  const items = used.map(([health]) =>
    el("li", {}, tile(health), HEALTH[health].name),
  );
  setChildren(list, items);
}

/** Mark the pods with these uids, and dim the others. Without uids, mark those of the filter, if there is one. */
export function highlight(uids) {
  hovered = uids;
  const marked = hovered ?? filtered;
  byId("nodes").classList.toggle("highlighting", Boolean(marked));
  for (const [uid, item] of tiles) item.classList.toggle("highlighted", Boolean(marked?.has(uid)));
}

/** Set the pods that match the filter; null without a filter. */
export function setFilterMatches(uids) {
  filtered = uids;
  highlight(hovered);
}
