// The list of all objects of one kind, with the columns that `ctl get` prints.

import { byId, el, reconcile, setText } from "./dom.js";
import { discovered, pathOf } from "./kinds.js";
import { currentRoute, linkTo } from "./links.js";
import { atVersion } from "./live.js";
import { getJson, hasEngineAccess } from "./session.js";
import { HEALTH } from "./status.js";
import { HOST_KINDS } from "./storage.js";
import { groupKinds, rowHealth, serviceHealth } from "./tables.js";
import { moment } from "./timetravel.js";

const TABLE = { Accept: "application/json;as=Table;v=v1;g=meta.k8s.io,application/json" };
const LIMIT = 500;
const POLL_MS = 3000; // a watch would not update the ages
const UNHEALTHY = ["failing", "unreachable", "pending"];

const kindNamed = (name) => discovered.get(name) ?? (hasEngineAccess() ? HOST_KINDS.get(name) : undefined);

export class ResourceList {
  #path = ""; // of the request whose response is shown
  #response = null; // a Table, a list or an Error
  #options = "";
  #timer = 0;
  #view = { pods: [], services: [] }; // the last model of the overview

  /** `scope()` is the selected namespace, and `filter` the filter in the sidebar. */
  constructor(scope, filter) {
    Object.assign(this, { scope, filter, select: byId("kind"), root: byId("resources") });
  }

  /** Select the kind in a URL of the form #/resources/KIND. If the kind is omitted, select the overview. */
  route() {
    const [view, kind = ""] = currentRoute();
    if (view !== "resources" || (kind && !kindNamed(kind))) return;
    this.#fillKinds();
    this.select.value = kind;
    history.replaceState(null, "", "#");
    this.update();
  }

  /** Follow the selected kind, namespace, time and filter. `view` is the model, if it has changed. */
  update(view = this.#view) {
    this.#view = view;
    this.#fillKinds();
    const kind = kindNamed(this.select.value);
    const query = `?limit=${LIMIT}${moment() ? `&${atVersion(moment().version)}` : ""}`;
    const path = kind ? (kind.path ?? pathOf(this.select.value, kind.namespaced && this.scope()) + query) : "";
    document.body.classList.toggle("listing", Boolean(kind));
    this.root.hidden = !kind;
    if (path !== this.#path) {
      [this.#path, this.#response] = [path, null];
      this.#poll();
    }
    if (kind) this.#draw(kind);
  }

  close() {
    clearTimeout(this.#timer);
    this.#path = "";
  }

  #fillKinds() {
    const { select } = this;
    const options = [...discovered.keys()].join();
    if (options === this.#options) return;
    this.#options = options;
    const selected = select.value;
    const groups = groupKinds(discovered);
    if (hasEngineAccess()) groups.splice(2, 0, ["Docker", [...HOST_KINDS].map(([name, { kind }]) => [name, kind])]);
    const optgroup = ([label, kinds]) => el("optgroup", { label }, kinds.map(([name, text]) => new Option(text, name)));
    select.replaceChildren(new Option("All kinds …", ""), ...groups.map(optgroup));
    select.value = kindNamed(selected) ? selected : "";
  }

  async #poll() {
    clearTimeout(this.#timer);
    const path = this.#path;
    if (!path) return;
    if (!document.hidden || !this.#response) {
      const response = await getJson(path, { headers: TABLE }).catch((err) => err);
      if (path !== this.#path) return;
      this.#response = response;
      this.update();
    }
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#poll(), POLL_MS);
  }

  /** Return a function that computes a row's health. Pods and services get the same health as in the overview. */
  #healthOf(columns) {
    const pods = this.#view.pods.map(({ pod, state }) => [pod.metadata.uid, state.health]);
    const known = new Map([...pods, ...this.#view.services.map((entry) => [entry.service.metadata.uid, serviceHealth(entry)])]);
    return ({ metadata, cells }) => known.get(metadata.uid) ?? rowHealth(columns, cells);
  }

  #draw({ kind, apiVersion, namespaced, toTable: toHostTable }) {
    const response = this.#response;
    const { columns, rows } = toHostTable?.(response?.items ?? [], this.#view.pods) ?? toTable(response ?? {});
    const healthOf = this.#healthOf(columns);
    const matching = rows.filter((entry) => this.filter.matches(entry.metadata.name.toLowerCase(), healthOf(entry)));
    const mark = (health) => UNHEALTHY.includes(health) && el("span", { class: "tile", "data-health": health, role: "img", "aria-label": HEALTH[health].name });
    const name = (metadata) => (toHostTable ? metadata.name : el("a", { href: linkTo({ metadata }, this.select.value) }, metadata.name));
    const showsNamespace = namespaced && !this.scope();
    const heading = (text) => el("th", { scope: "col" }, text);
    const row = ({ metadata, cells }) =>
      el(
        "tr",
        {},
        el("th", { scope: "row" }, mark(healthOf({ metadata, cells })), name(metadata)),
        showsNamespace && el("td", {}, metadata.namespace),
        cells.map((cell) => el("td", {}, cell)),
      );
    reconcile(this.root.querySelector("h2"), [el("b", {}, kind), el("span", {}, apiVersion)]);
    reconcile(this.root.querySelector("thead"), matching.length ? [el("tr", {}, heading("Name"), showsNamespace && heading("Namespace"), columns.map(heading))] : []);
    reconcile(this.root.querySelector("tbody"), matching.map(row));
    setText(this.root.querySelector(".remark"), remarkOn(response, rows.length, matching.length));
  }
}

/** The columns besides the name, and the rows: {metadata, cells}. An extension API server may send a plain list. */
function toTable({ columnDefinitions, rows, items }) {
  const shown = [...(columnDefinitions ?? []).entries()].filter(([, { name, priority }]) => !priority && name !== "Name");
  const format = (cell) => (typeof cell === "object" && cell ? JSON.stringify(cell) : String(cell ?? ""));
  return {
    columns: shown.map(([, { name }]) => name),
    rows: (rows ?? items ?? []).map((row) => ({ metadata: (row.object ?? row).metadata, cells: shown.map(([index]) => format(row.cells[index])) })),
  };
}

function remarkOn(response, total, matching) {
  if (!response) return "Loading …";
  if (response instanceof Error) return response.message;
  if (response.metadata?.continue) return `Only the first ${LIMIT} objects are listed. Select a namespace, or use “ctl get”.`;
  return matching ? "" : total ? "No objects match the filter." : "No objects found.";
}
