// Recent activity: pods that are created, change state or are deleted, and warnings about other objects.

import { arrange, byId, el } from "./dom.js";
import { linkTo } from "./picture.js";
import { duration } from "./quantities.js";
import { MOODS, timeOf } from "./words.js";

const KEPT = 40;
const SHOWN = 12;
const OPENED = Date.now();

let before = null; // uid to {name, mood, machine}
let warned = new Map(); // the version of each event, by its uid
let news = [];

/** Compare a model with the last one, and add what is new. */
export function notice({ pods }, warnings, scope) {
  const now = new Map(
    pods.map(({ pod, state }) => [pod.metadata.uid, { pod, mood: state.mood, machine: pod.spec.nodeName }]),
  );
  if (before && before.scope === scope) {
    for (const [uid, each] of now) {
      const old = before.get(uid);
      if (!old) tell(each, each.machine ? `was created on ${each.machine}` : "was created");
      else if (!old.machine && each.machine) tell(each, `was scheduled to ${each.machine}`);
      if (old && old.mood !== each.mood && each.mood !== "starting") tell(each, MOODS[each.mood].one);
    }
    for (const [uid, each] of before) if (!now.has(uid)) tell({ ...each, mood: "ending" }, "was deleted");
  }
  before = now;
  before.scope = scope;
  tellWarnings(warnings.filter((each) => !scope || each.metadata.namespace === scope));
  show();
}

/** Warnings about pods are already part of their status. Others report, for example, why a Deployment has no pods. */
function tellWarnings(warnings) {
  const others = warnings.filter((each) => each.involvedObject.kind !== "Pod");
  // An event may arrive long after it happened, so its own time counts.
  const isNew = (each) => timeOf(each) >= OPENED - 1000 && warned.get(each.metadata.uid) !== each.metadata.resourceVersion;
  for (const event of others.filter(isNew)) {
    const name = `${event.involvedObject.kind.toLowerCase()} ${event.involvedObject.name}`;
    news = news.filter((each) => each.name !== name || each.reason !== event.reason); // a repetition replaces it
    add({ name, mood: "failing", text: event.message, reason: event.reason, at: timeOf(event) });
  }
  warned = new Map(others.map((each) => [each.metadata.uid, each.metadata.resourceVersion]));
}

const tell = ({ pod, mood }, text) => add({ name: pod.metadata.name, link: linkTo(pod), mood, text });

function add(entry) {
  news = [{ at: Date.now(), ...entry }, ...news].sort((a, b) => b.at - a.at).slice(0, KEPT);
}

function show() {
  const section = byId("news");
  section.hidden = !news.length;
  for (const each of news) each.item ??= draw(each);
  for (const each of news.slice(0, SHOWN)) each.time.textContent = `${duration(Date.now() - each.at)} ago`;
  arrange(section.querySelector("ol"), news.slice(0, SHOWN).map((each) => each.item));
}

function draw(each) {
  each.time = el("time", { datetime: new Date(each.at).toISOString() });
  const name = each.link ? el("a", { href: each.link }, each.name) : el("b", {}, each.name);
  return el("li", { "data-mood": each.mood }, each.time, el("span", {}, name, " ", each.text));
}
