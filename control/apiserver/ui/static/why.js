// The server's explanation of an object's state, the suggested next steps, and the object's change history.

import { command } from "./actions.js";
import { el } from "./dom.js";
import { VERSIONS, pluralOf, pluralWithDetails, resourceOf } from "./kinds.js";
import { linkTo } from "./links.js";
import { formatDuration } from "./quantities.js";
import { getJson } from "./session.js";
import { moment, now } from "./timetravel.js";

const PAUSE_MS = 2000;
const STALE_MS = 10_000; // the reasons also depend on other objects, on logs and on traffic

/** Sends no request to the application itself (`passive`). Refetches when the object has changed.
 * `data` has those of {why, history, trace, tree} that `names` requests and that are available.
 * The cluster explains only the present, so a moment of the past has just the history up to it. */
export class Insight {
  data = {};
  #version = "";
  #timer = 0;
  #fetchedAt = 0;

  constructor({ plural, namespace, name }, changed, names = ["why", "history", plural === "pods" ? "trace" : "tree"]) {
    this.query = new URLSearchParams({ kind: resourceOf(plural), ...(namespace && { namespace }), name });
    this.names = moment() ? names.filter((topic) => topic === "history") : names;
    this.until = Number(moment()?.version ?? Infinity);
    this.changed = changed;
  }

  close() {
    clearTimeout(this.#timer);
  }

  /** Report the object's current version, so that the explanation is fetched again if needed. */
  follow(version) {
    const isNew = version !== this.#version;
    const isStale = !moment() && !document.hidden && Date.now() - this.#fetchedAt > STALE_MS;
    if (!isNew && !isStale) return;
    const pause = this.#version ? PAUSE_MS : 0; // an object that starts changes several times a second
    [this.#version, this.#fetchedAt] = [version, Date.now()];
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#fetch(this.names.filter((name) => isNew || name === "why" || name === "tree")), pause);
  }

  async #fetch(names) {
    const work = names.map(async (name) => {
      const response = await getJson(`/knarr/v1/${name}?${this.query}${moment() ? "&limit=1000" : ""}${name === "why" ? "&passive=true" : ""}`);
      if (response.versions) response.versions = response.versions.filter((version) => Number(version.resourceVersion) <= this.until).slice(0, 50);
      this.data = { ...this.data, [name]: response };
      this.changed();
    });
    await Promise.allSettled(work); // these requests fail on other clusters, or without the permission
  }
}

/** The reasons as a list. Nested reasons are collapsed, except for the clients of a service. */
export function reasons({ why }) {
  if (!why?.reasons.length) return null;
  const item = ({ text, because, object }) => {
    const plural = object && pluralWithDetails(object);
    const label = plural ? el("a", { href: linkTo({ metadata: object }, plural) }, text) : text;
    if (!because.length) return el("li", {}, label);
    const nested = el("ul", {}, because.map(item));
    return why.object.kind === "Service" ? el("li", {}, label, nested) : el("li", {}, el("details", {}, el("summary", {}, text), nested));
  };
  return el("ul", { class: "reasons" }, why.reasons.map(item));
}

/** What to try next: buttons for what the UI can show, and commands for all else. */
export function steps({ why }) {
  if (!why?.next.length) return null;
  const step = ({ command: text, purpose }) => {
    const [label, href] = linkForCommand(text) ?? [];
    if (href) return el("li", { "data-key": text }, el("a", { class: "button", href, title: text }, label), ` ${purpose}`);
    return el("li", { "data-key": text }, ...command(text, "default"), el("br"), purpose);
  };
  const pod = [why.cause, why.object].find((reference) => reference?.kind === "Pod");
  const runs = pod && why.summary.includes(`Pod ${pod.name} is running`);
  const terminal = runs && el("li", {}, el("a", { class: "button", href: linkTo({ metadata: pod }, "pods", "terminal") }, "Terminal"), " open a shell in the container");
  return el("div", { class: "next" }, el("b", {}, "Next"), el("ul", {}, why.next.map(step), terminal));
}

/** [label, URL] of the part of the UI that shows what a command would print. */
function linkForCommand(text) {
  const [, verb, kind = "pod", name, flags] = /^ctl (logs|get|why|describe) (?:(\w+)\/)?([-\w.]+)((?: [-\w.]+)*)$/.exec(text) ?? [];
  if (!verb || !(pluralOf(kind) in VERSIONS) || (verb === "get" && !(text.includes("/") && flags.endsWith("-o yaml")))) return null;
  const flag = (letter) => new RegExp(` -${letter} (\\S+)`).exec(flags)?.[1];
  const object = { metadata: { name, namespace: ["node", "gatewayclass"].includes(kind) ? "" : (flag("n") ?? "default") } };
  const link = (part) => linkTo(object, pluralOf(kind), part);
  if (verb === "logs") return ["Log", `${link("log")}/${flag("c") ?? ""}${flags.includes("--previous") ? "/previous" : ""}`];
  return verb === "get" ? ["YAML", link("yaml")] : verb === "describe" && kind === "pod" ? ["YAML", link("yaml")] : [`Open ${kind}`, link("")];
}

/** What each service did for the object, and how long it took: a bar for each, on one timeline. */
export function timeline({ trace }) {
  if (!trace?.spans.length) return null;
  const end = Math.max(...trace.spans.map((span) => span.offsetSeconds + span.seconds));
  const row = ({ service, name, offsetSeconds, seconds, isError }) => {
    const bar = el("i");
    bar.style.marginLeft = `${(100 * offsetSeconds) / end}%`;
    bar.style.width = `${(100 * seconds) / end}%`;
    const time = seconds < 1 ? `${Math.round(seconds * 1000)} ms` : `${seconds.toFixed(1)} s`;
    return el("li", { class: isError && "warning" }, el("b", {}, service), ` ${name} `, el("span", {}, time), el("span", { class: "lane", "aria-hidden": "true" }, bar));
  };
  const title = `Timeline: ${end < 1 ? `${Math.round(end * 1000)} ms` : `${end.toFixed(1)} s`}`;
  return el("details", { "data-key": "timeline" }, el("summary", {}, title), el("ol", { class: "spans" }, trace.spans.map(row)));
}

/** Render the tree of owned and related objects. */
export function tree({ tree: found }) {
  if (!found?.root?.children.length) return null;
  const branch = ({ object, relation, state, isProblem, children }) => {
    const plural = pluralWithDetails(object);
    const link = plural ? { href: linkTo({ metadata: object }, plural) } : {};
    const text = [`${relation} ${object.kind.toLowerCase()} `, el("a", link, object.name), ` ${state}`];
    return el("li", { "data-key": `${object.kind}/${object.name}`, class: isProblem && "warning" }, el("span", {}, text), children.length > 0 && el("ul", {}, children.map(branch)));
  };
  return el("div", {}, el("h3", {}, "Related objects"), el("ul", { class: "tree" }, found.root.children.map(branch)));
}

/** Who changed the object, and how. */
export function changes({ history }) {
  if (!history?.versions.length) return null;
  const item = ({ resourceVersion, time, user, program, changes: all }) =>
    el(
      "li",
      { "data-key": resourceVersion },
      el("time", { datetime: time }, `${formatDuration(now() - Date.parse(time))} ago`),
      el("span", {}, el("b", {}, program || user || "unknown"), el("br"), all.map((text) => [text, el("br")]).flat()),
    );
  return el("details", {}, el("summary", {}, "Change history"), el("ol", { class: "events" }, history.versions.map(item)));
}
