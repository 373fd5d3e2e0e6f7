// The cards above the node overview: failing and pending pods, each with the findings of `ctl why`.

import { byId, el, reconcile, setAttribute, setChildren, setText } from "./dom.js";
import { linkTo } from "./links.js";
import { appKey } from "./nodes.js";
import { moment } from "./timetravel.js";
import { Insight } from "./why.js";

const SHOWN = 4;
const FILTERED = 40;
const REASONS_SHOWN = 4;

const cards = new Map(); // by application and reason

/** Draw the cards of the pods that match `filter`. */
export function drawCards({ byHealth, showsNamespaces }, filter) {
  const alive = new Set();
  for (const [health, entries] of byHealth.filter(([health]) => health === "failing" || health === "pending")) {
    const grouped = new Map(); // a hundred replicas with the same reason are one card
    for (const entry of entries.filter(filter.pod)) {
      const key = `${health} ${appKey(entry)} ${entry.state.reason}`;
      if (!grouped.has(key)) grouped.set(key, []);
      grouped.get(key).push(entry);
    }
    const isFinished = ([, [{ pod }]]) => pod.status.phase === "Failed";
    const groups = [...grouped].sort((a, b) => isFinished(a) - isFinished(b) || b[1].length - a[1].length || (a[0] < b[0] ? -1 : 1));
    const shown = groups.slice(0, filter.text ? FILTERED : SHOWN);
    const section = byId(health);
    section.hidden = !groups.length;
    setChildren(section.querySelector("ul"), shown.map(([key, entries]) => card(key, entries, showsNamespaces)));
    shown.forEach(([key]) => alive.add(key));
    const more = section.querySelector(".more");
    more.hidden = Boolean(filter.text) || groups.length === shown.length;
    setText(more, `and ${groups.length - shown.length} more`);
  }
  for (const [key, parts] of cards) {
    if (alive.has(key)) continue;
    parts.insight.close();
    cards.delete(key);
  }
}

function card(key, entries, showsNamespace) {
  const [{ pod, state, app }] = entries;
  let parts = cards.get(key);
  if (!parts) {
    parts = { link: el("a"), namespace: el("span", { class: "in-namespace" }), why: el("p"), reasons: el("ul", { class: "findings" }), detail: el("p", { class: "detail" }) };
    parts.line = el("a", { class: "last-line", title: "The last line of its log", hidden: true });
    const icon = el("span", { class: "tile", "data-health": state.health, "aria-hidden": "true" });
    parts.root = el("li", {}, icon, el("div", {}, parts.link, parts.namespace, parts.why, parts.detail, parts.line, parts.reasons));
    cards.set(key, parts);
  }
  setAttribute(parts.link, "href", linkTo(pod));
  setText(parts.link, entries.length === 1 ? pod.metadata.name : `${app}, ${entries.length} pods`);
  setText(parts.namespace, showsNamespace ? ` in ${pod.metadata.namespace}` : "");
  setAttribute(parts.line, "href", linkTo(pod, "pods", "log"));
  parts.state = state;
  followPod(parts, pod);
  drawFindings(parts);
  return parts.root;
}

/** Keep the explanation of the card's first pod current. */
function followPod(parts, { metadata: { namespace, name, uid, resourceVersion } }) {
  const subject = `${uid} ${moment()?.version}`;
  if (parts.subject !== subject) {
    parts.insight?.close();
    parts.insight = new Insight({ plural: "pods", namespace, name }, () => drawFindings(parts), ["why"]);
    parts.subject = subject;
  }
  parts.insight.follow(resourceVersion);
}

function drawFindings(parts) {
  const { summary, detail, lastLine, reasons } = findingsOf(parts.state, parts.insight.data.why);
  setText(parts.why, summary);
  setText(parts.detail, detail);
  parts.line.hidden = !lastLine;
  setText(parts.line, lastLine);
  reconcile(parts.reasons, reasons.map((text) => el("li", {}, text)));
}

/** Return a card's texts. If there is no explanation, as for a past moment, they quote the pod's status. */
export function findingsOf(state, why) {
  if (!why) return { summary: state.summary, detail: state.detail ?? "", lastLine: "", reasons: [] };
  const summary = why.summary.replace(` Last log line: ${why.lastLine}`, "");
  const reasons = state.health === "pending" ? why.reasons.slice(0, REASONS_SHOWN).map(({ text }) => text) : [];
  return { summary, detail: "", lastLine: why.lastLine, reasons };
}
