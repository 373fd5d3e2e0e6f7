// The cards above the node overview: pods that need attention, with the findings of `ctl why`, and failing containers.

import { byId, el, reconcile, setText, tile } from "./dom.js";
import { linkTo, linkToContainer } from "./links.js";
import { statusesOf } from "./log.js";
import { appKey } from "./nodes.js";
import { describe } from "./status.js";
import { moment } from "./timetravel.js";
import { Insight } from "./why.js";

const SECTIONS = ["failing", "pending", "unknown"];
const SHOWN = 4;
const FILTERED = 40;
const REASONS_SHOWN = 4;

let insights = new Map(); // the explanations on the cards, by pod and moment

/** Draw the cards of the pods and containers that match `filter`. `changed` is called when an explanation arrives. */
export function drawCards({ byHealth, showsNamespaces }, containers, filter, changed) {
  const previous = insights;
  insights = new Map();
  const explain = ({ metadata: { namespace, name, uid, resourceVersion } }) => {
    const key = `${uid} ${moment()?.version}`;
    const insight = previous.get(key) ?? new Insight({ plural: "pods", namespace, name }, changed, ["why"]);
    insights.set(key, insight);
    insight.follow(resourceVersion);
    return insight.data.why;
  };
  const limit = filter.text ? FILTERED : SHOWN;
  for (const [health, entries] of byHealth.filter(([health]) => SECTIONS.includes(health))) {
    const groups = groupPods(entries.filter(filter.pod));
    const affected = containers.filter((container) => container.verdict.health === health && filter.container(container));
    affected.sort((a, b) => !a.service - !b.service); // old standalone containers must not push a Compose service out of view
    const cards = [...groups.slice(0, limit).map((group) => podCard(group, explain(group[0].pod), showsNamespaces)), ...affected.slice(0, limit).map(containerCard)];
    const section = byId(health);
    section.hidden = !cards.length;
    reconcile(section.querySelector("ul"), cards);
    const omitted = groups.slice(limit).flat().length + affected.slice(limit).length;
    const more = section.querySelector(".more");
    more.hidden = Boolean(filter.text) || !omitted;
    setText(more, `and ${omitted} more`);
  }
  for (const [key, insight] of previous) if (!insights.has(key)) insight.close();
}

/** Group pods by application and reason, so that a hundred replicas with the same problem share one card. */
function groupPods(entries) {
  const groups = new Map();
  for (const entry of entries) {
    const key = `${appKey(entry)} ${entry.state.reason}`;
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(entry);
  }
  const isFinished = ([{ pod }]) => pod.status.phase === "Failed";
  return [...groups.values()].sort((a, b) => isFinished(a) - isFinished(b) || b.length - a.length || appKey(a[0]).localeCompare(appKey(b[0])));
}

function podCard(group, why, showsNamespace) {
  const [{ pod, state, app }] = group;
  return card({
    ...findingsOf(state, why),
    health: state.health,
    title: group.length === 1 ? pod.metadata.name : `${app}, ${group.length} pods`,
    place: showsNamespace && pod.metadata.namespace,
    link: (tab) => linkTo(pod, "pods", tab) + (tab === "log" ? quotedLog(pod, why) : ""),
  });
}

/** The end of the URL of the log that `ctl why` quotes: its container, and whether that has restarted since. */
function quotedLog(pod, why) {
  const status = statusesOf(pod).find(({ name }) => name === why?.logContainer);
  if (!status) return "";
  return `/${status.name}${status.restartCount > (why.logRun ?? 0) ? "/previous" : ""}`;
}

function containerCard(container) {
  const { name, project, service, verdict, errorLine, checkLine } = container;
  return card({
    health: verdict.health,
    title: name,
    place: project && `Compose project ${project}`,
    summary: `The container ${service ? `of service ${service} ` : ""}is ${verdict.health}: ${verdict.message}.`,
    detail: checkLine,
    logLine: errorLine,
    link: (tab) => linkToContainer(container, tab),
  });
}

function card({ health, title, place, link, summary, detail, logLine, reasons = [] }) {
  const content = [
    el("a", { href: link("") }, title),
    place && el("span", { class: "in-namespace" }, ` in ${place}`),
    el("p", {}, summary),
    detail && el("p", { class: "detail" }, detail),
    logLine && el("a", { class: "log-line", href: link("log"), title: "Open the log" }, logLine),
    el("ul", { class: "findings" }, reasons.map((text) => el("li", {}, text))),
  ];
  return el("li", { "data-key": link("") }, tile(health), el("div", {}, content.filter(Boolean)));
}

/** Return the texts of a pod's card. If there is no explanation, as for a past moment, they come from the verdict. */
export function findingsOf(verdict, why) {
  if (!why) return describe("pod", verdict);
  const line = why.errorLine || why.lastLine;
  const reasons = verdict.health === "pending" ? why.reasons.slice(0, REASONS_SHOWN).map(({ text }) => text) : [];
  // The card shows the line in a box below the summary, so a summary that ends with the line leads up to that box.
  const summary = line && why.summary.endsWith(line) ? why.summary.slice(0, -line.length).trimEnd() : why.summary;
  return { summary, logLine: line, reasons };
}
