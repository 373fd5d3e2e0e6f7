// The cards above the node overview: failing pods with the last line of their log, and pending pods.

import { arrange, byId, el, renew, say, set } from "./dom.js";
import { readLog } from "./log.js";
import { moment } from "./past.js";
import { appKey, linkTo } from "./picture.js";
import { compare, wants } from "./words.js";

const SHOWN = 4;
const FILTERED = 40;
const COMPARED = 6;

const cards = new Map(); // by application and reason

/** Draw the cards of the pods that match `filter`. */
export function drawCards({ moods, machines }, filter) {
  const alive = new Set();
  for (const [mood, entries] of moods.filter(([mood]) => mood === "failing" || mood === "waiting")) {
    const alike = new Map(); // a hundred replicas with the same reason are one card
    for (const entry of entries.filter(filter.pod)) {
      const key = `${mood} ${appKey(entry)} ${entry.state.cause ?? entry.state.sentence}`;
      if (!alike.has(key)) alike.set(key, []);
      alike.get(key).push(entry);
    }
    const isOver = ([, [{ pod }]]) => pod.status.phase === "Failed";
    const groups = [...alike].sort((a, b) => isOver(a) - isOver(b) || b[1].length - a[1].length || (a[0] < b[0] ? -1 : 1));
    const shown = groups.slice(0, filter.text ? FILTERED : SHOWN);
    const section = byId(mood);
    section.hidden = !groups.length;
    arrange(section.querySelector("ul"), shown.map(([key, same]) => card(key, same, machines)));
    shown.forEach(([key]) => alive.add(key));
    const more = section.querySelector(".more");
    more.hidden = Boolean(filter.text) || groups.length === shown.length;
    say(more, `and ${groups.length - shown.length} more`);
  }
  for (const key of cards.keys()) if (!alive.has(key)) cards.delete(key);
}

function card(key, entries, machines) {
  const [{ pod, state, app }] = entries;
  let parts = cards.get(key);
  if (!parts) {
    parts = { link: el("a"), why: el("p"), table: el("ul", { class: "compared" }), detail: el("p", { class: "detail" }) };
    parts.line = el("a", { class: "last", title: "The last line of its log", hidden: true });
    const crate = el("span", { class: "crate", "data-mood": state.mood, "aria-hidden": "true" });
    parts.root = el("li", {}, crate, el("div", {}, parts.link, parts.why, parts.detail, parts.line, parts.table));
    cards.set(key, parts);
  }
  set(parts.link, "href", linkTo(pod));
  say(parts.link, entries.length === 1 ? pod.metadata.name : `${app}, ${entries.length} pods`);
  if (state.mood === "failing") {
    say(parts.why, state.sentence);
    say(parts.detail, state.detail ?? "");
    showLastLine(parts, pod, state.container);
    return parts.root;
  }
  const asks = wants(pod);
  say(parts.why, `${state.sentence}${asks ? ` It requests ${asks}.` : ""}`);
  const groups = compare(pod, machines.filter((each) => each.node)).slice(0, COMPARED);
  renew(parts.table, groups.map((each) => el("li", {}, el("b", {}, each.machines), ` ${each.lacks}`)));
  return parts.root;
}

/** Read the log only when the container has exited again, so that a card causes no requests in between. */
async function showLastLine(parts, pod, container) {
  if (!container) return;
  const previous = Boolean(container.state?.running && container.lastState?.terminated);
  const version = [pod.metadata.uid, container.restartCount, previous, moment()?.at].join();
  if (parts.version === version) return;
  parts.version = version;
  const lines = await readLog(pod, container.name, { most: 5, previous }).catch(() => []); // the user may lack the permission
  if (parts.version !== version) return;
  const text = lines.findLast((line) => line.text.trim())?.text ?? "";
  parts.line.hidden = !text;
  set(parts.line, "href", `${linkTo(pod, "pods", "log")}/${container.name}${previous ? "/previous" : ""}`);
  say(parts.line, text.slice(0, 400));
}
