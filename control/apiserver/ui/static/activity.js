// Recent activity: pods that are created, change state or are deleted, and warnings about other objects.

import { byId, el, setChildren, setText } from "./dom.js";
import { linkTo } from "./links.js";
import { formatDuration } from "./quantities.js";
import { HEALTH, timeOf } from "./status.js";

const MAX_KEPT = 40;
const MAX_SHOWN = 12;
const OPENED = Date.now();

let previous = null; // {scope, pods}, where pods maps each uid to {pod, health, node}
let seenWarnings = new Map(); // the version of each event, by its uid
let entries = [];

/** Compare a model with the previous one, and add what is new. */
export function recordActivity(model, warnings, scope) {
  const pods = new Map(model.pods.map(({ pod, state }) => [pod.metadata.uid, { pod, health: state.health, node: pod.spec.nodeName }]));
  if (previous?.scope === scope) {
    for (const [uid, current] of pods) {
      const old = previous.pods.get(uid);
      if (!old) addPodEntry(current, current.node ? `was created on ${current.node}` : "was created");
      else if (!old.node && current.node) addPodEntry(current, `was scheduled to ${current.node}`);
      if (old && old.health !== current.health && current.health !== "starting") addPodEntry(current, HEALTH[current.health].one);
    }
    for (const [uid, old] of previous.pods) if (!pods.has(uid)) addPodEntry({ ...old, health: "terminating" }, "was deleted");
  }
  previous = { scope, pods };
  addWarnings(warnings.filter((event) => !scope || event.metadata.namespace === scope));
  draw();
}

/** Warnings about pods are already part of their status. Others report, for example, why a Deployment has no pods. */
function addWarnings(warnings) {
  const others = warnings.filter((event) => event.involvedObject.kind !== "Pod");
  // An event may arrive long after it happened, so its own time counts.
  const isNew = (event) => timeOf(event) >= OPENED - 1000 && seenWarnings.get(event.metadata.uid) !== event.metadata.resourceVersion;
  for (const event of others.filter(isNew)) {
    const name = `${event.involvedObject.kind?.toLowerCase() ?? "object"} ${event.involvedObject.name}`;
    const { namespace } = event.involvedObject;
    entries = entries.filter((entry) => entry.name !== name || entry.namespace !== namespace || entry.reason !== event.reason); // a repetition replaces it
    add({ name, namespace, health: "failing", text: event.message, reason: event.reason, at: timeOf(event) });
  }
  seenWarnings = new Map(others.map(({ metadata }) => [metadata.uid, metadata.resourceVersion]));
}

const addPodEntry = ({ pod, health }, text) => add({ name: pod.metadata.name, namespace: pod.metadata.namespace, link: linkTo(pod), health, text });

function add(entry) {
  entries = [{ at: Date.now(), ...entry }, ...entries].sort((a, b) => b.at - a.at).slice(0, MAX_KEPT);
}

function draw() {
  const section = byId("activity");
  const shown = entries.slice(0, MAX_SHOWN);
  section.hidden = !shown.length;
  for (const entry of shown) {
    entry.item ??= entryItem(entry);
    setText(entry.item.firstChild, `${formatDuration(Date.now() - entry.at)} ago`);
  }
  setChildren(section.querySelector("ol"), shown.map((entry) => entry.item));
}

function entryItem({ at, link, name, namespace, health, text }) {
  const subject = link ? el("a", { href: link }, name) : el("b", {}, name);
  const place = namespace && !previous.scope ? el("small", { class: "in-namespace" }, ` (${namespace})`) : null;
  return el("li", { "data-health": health }, el("time", { datetime: new Date(at).toISOString() }), el("span", {}, subject, " ", text, place));
}
