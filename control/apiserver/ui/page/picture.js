// Draws the node overview: nodes (ships) and their pods (crates). An element lives as long as its object, so that the
// browser animates changes, and a thousand pods are cheap to update.

import { arrange, byId, el, say, set } from "./dom.js";
import { processors, size } from "./quantities.js";
import { MOODS, machineState } from "./words.js";

const ROOMY = 150;
const DENSE = 500;

const crates = new Map(); // by the pod's uid
const ships = new Map(); // by the node's name
let [pointed, filtered] = [null, null]; // the uids of the pods that a service, and the filter, highlight

/** Draw a model of model.js. `usage` has the current usage of nodes, if the cluster measures it. */
export function draw(model, usage) {
  const shown = model.pods.length;
  set(document.documentElement, "data-density", shown <= ROOMY ? "roomy" : shown <= DENSE ? "dense" : "packed");
  const alive = new Set(model.pods.map((each) => each.pod.metadata.uid));
  forget(crates, (uid) => !alive.has(uid));
  const names = new Set(model.machines.map((each) => each.name));
  forget(ships, (name) => !names.has(name));
  const fleet = byId("fleet");
  fleet.hidden = !model.machines.length;
  arrange(fleet.querySelector(".ships"), model.machines.map((machine) => ship(machine, usage)));
  drawLegend(fleet.querySelector(".legend"), model);
}

function forget(map, isGone) {
  for (const key of map.keys()) if (isGone(key)) map.delete(key);
}

function ship(machine, usage) {
  let parts = ships.get(machine.name);
  if (!parts) {
    parts = { words: el("span", { class: "state" }), holds: new Map(), cargo: el("div", { class: "cargo" }) };
    parts.cpu = gauge("CPU");
    parts.memory = gauge("Memory");
    const link = el("a", { href: `#/nodes//${encodeURIComponent(machine.name)}` }, machine.name);
    parts.root = el(
      "article",
      { class: "ship", "aria-label": `Node ${machine.name}` },
      el("h3", {}, link, " ", parts.words),
      parts.cargo,
      parts.empty = el("p", { class: "empty" }, "no pods"),
      parts.load = el("div", { class: "load" }, parts.cpu.root, parts.memory.root),
    );
    parts.cargo.addEventListener("keydown", walk);
    ships.set(machine.name, parts);
  }
  parts.root.classList.toggle("silent", !machine.ready);
  say(parts.words, machineState(machine));
  parts.empty.hidden = machine.pods.length > 0;
  parts.load.hidden = !machine.cpu;
  const used = usage?.nodes.get(machine.name)?.at(-1);
  parts.cpu.show(used?.cpu, machine.reserved.cpu, machine.cpu, processors);
  parts.memory.show(used?.memory, machine.reserved.memory, machine.memory, size);
  drawCargo(parts, machine.pods);
  return parts.root;
}

/** The pods of a node, grouped by application. */
function drawCargo(parts, pods) {
  const apps = Map.groupBy ? Map.groupBy(pods, appKey) : grouped(pods);
  forget(parts.holds, (key) => !apps.has(key));
  const holds = [...apps].map(([key, entries]) => {
    let hold = parts.holds.get(key);
    if (!hold) {
      const list = el("ul", { "aria-label": `Pods of ${entries[0].app}` });
      hold = { list, root: el("div", { class: "hold" }, el("span", { class: "app", title: entries[0].app }, entries[0].app), list) };
      parts.holds.set(key, hold);
    }
    arrange(hold.list, entries.map(crate));
    return hold.root;
  });
  arrange(parts.cargo, holds);
  const buttons = parts.cargo.getElementsByTagName("a");
  if (buttons.length && !parts.cargo.querySelector('a[tabindex="0"]')) buttons[0].tabIndex = 0;
}

export const appKey = (entry) => `${entry.pod.metadata.namespace}/${entry.app}`;

function grouped(entries) {
  const groups = new Map();
  for (const entry of entries) groups.set(appKey(entry), [...(groups.get(appKey(entry)) ?? []), entry]);
  return groups;
}

function crate({ pod, state }) {
  const { uid, name } = pod.metadata;
  let item = crates.get(uid);
  if (!item) {
    item = el("li", {}, el("a", { class: "crate", href: linkTo(pod), tabindex: "-1", "data-uid": uid }));
    crates.set(uid, item);
  }
  const link = item.firstChild;
  if (link.dataset.mood !== state.mood) {
    link.dataset.mood = state.mood;
    set(link, "aria-label", `${name}: ${MOODS[state.mood].name}`);
    set(link, "title", `${name}: ${MOODS[state.mood].name}`);
  }
  return item;
}

/** The URL of an object's details panel. */
export function linkTo({ metadata }, kind = "pods", part = "") {
  const names = [kind, metadata.namespace ?? "", metadata.name, part].map(encodeURIComponent);
  return `#/${names.join("/").replace(/\/$/, "")}`;
}

/** The arrow keys move through the pods of a node, which are a single tab stop. */
function walk(event) {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (!step || !event.target.matches(".crate")) return;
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
  const [used, kept, text] = [el("i", { class: "used" }), el("i", { class: "kept" }), el("span")];
  return {
    root: el("div", { class: "gauge" }, el("span", {}, name), text, el("span", { class: "bar", "aria-hidden": "true" }, kept, used)),
    show(now, reserved, all, write) {
      if (!all) return;
      used.style.width = `${Math.min(100, (100 * (now ?? 0)) / all)}%`;
      kept.style.width = `${Math.min(100, (100 * reserved) / all)}%`;
      const part = now === undefined ? `${write(reserved)} of ${write(all)} requested` : `${write(now)} of ${write(all)} used`;
      say(text, now !== undefined && reserved ? `${part}, ${write(reserved)} requested` : part);
    },
  };
}

function drawLegend(list, { moods }) {
  const used = moods.filter(([mood, entries]) => entries.length && mood !== "waiting").reverse();
  const key = used.map(([mood]) => mood).join();
  if (list.dataset.key === key) return;
  list.dataset.key = key;
  const items = used.map(([mood]) =>
    el("li", {}, el("span", { class: "crate", "data-mood": mood, "aria-hidden": "true" }), MOODS[mood].name),
  );
  arrange(list, items);
}

/** Mark the pods with these uids, and dim the others. Without uids, mark those of the filter, if there is one. */
export function highlight(uids) {
  pointed = uids;
  const marked = pointed ?? filtered;
  byId("fleet").classList.toggle("choosing", Boolean(marked));
  for (const [uid, item] of crates) item.classList.toggle("chosen", Boolean(marked?.has(uid)));
}

/** Set the pods that match the filter; null without a filter. */
export function light(uids) {
  filtered = uids;
  highlight(pointed);
}
