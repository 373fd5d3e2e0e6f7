// The list of all objects of one kind, with the columns that `ctl get` prints.

import { byId, el, reconcile, setText, tile } from "./dom.js";
import { discovered, pathOf } from "./kinds.js";
import { currentRoute, linkTo } from "./links.js";
import { atVersion } from "./live.js";
import { NetworkError, getJson, hasEngineAccess } from "./session.js";
import { sortRows } from "./sorting.js";
import { HEALTH, reasonOf } from "./status.js";
import { HOST_KINDS } from "./storage.js";
import { isJudgedAlone, subjectOf } from "./subjects.js";
import { groupKinds } from "./tables.js";
import { moment } from "./timetravel.js";
import { Verdicts } from "./verdicts.js";

const TABLE = { Accept: "application/json;as=Table;v=v1;g=meta.k8s.io,application/json" };
const LIMIT = 500;
const POLL_MS = 3000; // a watch would not update the ages
const IN_MODEL = ["pods", "services"]; // the overview already has the verdicts on these kinds

const kindNamed = (name) => discovered.get(name) ?? (hasEngineAccess() ? HOST_KINDS.get(name) : undefined);
const needsVerdicts = (name) => discovered.has(name) && isJudgedAlone(name) && !IN_MODEL.includes(name);

export class ResourceList {
  #path = ""; // of the request whose response is shown
  #response = null; // a Table, a list or an Error
  #options = "";
  #timer = 0;
  #verdicts = new Verdicts();
  #orders = new Map(); // {column, isDescending} for each kind that the user has sorted
  #view = { pods: [], services: [] }; // the last model of the overview

  /** `scope()` is the selected namespace, and `filter` the filter in the sidebar. */
  constructor(scope, filter) {
    Object.assign(this, { scope, filter, select: byId("kind"), root: byId("resources") });
  }

  /** Select the kind in a URL of the form #/resources/KIND. If the kind is omitted, select the overview.
   * Other URLs, such as that of an object, do not name the list. It is kept in their entry of the browser's history. */
  route() {
    const [view, named = ""] = currentRoute();
    const kind = view === "resources" ? named : (history.state?.kind ?? this.select.value);
    if (history.state?.kind !== kind) history.replaceState({ kind }, "");
    if (kind && !kindNamed(kind)) return;
    this.#fillKinds();
    this.select.value = kind;
    this.update();
  }

  /** The URL of the first row that matches the filter, or "" if there is none. It is null if no list is shown. */
  firstRow() {
    this.update();
    return this.root.hidden ? null : (this.root.querySelector("tbody a")?.hash ?? "");
  }

  /** Follow the selected kind, namespace, time and filter. `view` is the model, if it has changed. */
  update(view = this.#view) {
    this.#view = view;
    this.#fillKinds();
    const kind = kindNamed(this.select.value);
    const query = `?limit=${LIMIT}&includeObject=${needsVerdicts(this.select.value) ? "Object" : "Metadata"}${moment() ? `&${atVersion(moment().version)}` : ""}`;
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
      // A lost request must not empty the list, because its rows may have the focus. main.js reports a lost connection.
      if (!(response instanceof NetworkError && this.#response)) this.#response = response;
      this.update();
    }
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#poll(), POLL_MS);
  }

  /** Add the `verdict` to each row that has one. */
  #judged(rows) {
    const name = this.select.value;
    if (needsVerdicts(name)) {
      const objects = rows.map(({ object }) => object).filter(({ metadata }) => metadata.uid); // metrics have no uid
      this.#verdicts.follow(objects.map((object) => subjectOf(name, object, this.#view)), () => this.update());
      return rows.map((row) => ({ ...row, verdict: this.#verdicts.has(row) ? this.#verdicts.of(row) : null }));
    }
    const known = new Map([...this.#view.pods, ...this.#view.services].map(({ pod, service, state }) => [(pod ?? service).metadata.uid, state]));
    return rows.map((row) => ({ ...row, verdict: row.verdict ?? known.get(row.metadata.uid) }));
  }

  #draw({ kind, apiVersion, namespaced, toTable: toHostTable }) {
    const response = this.#response;
    const table = toHostTable?.(response?.items ?? [], this.#view.pods) ?? toTable(response ?? {});
    const { columns, rows } = withOwnColumns(table.columns, this.#judged(table.rows), namespaced && !this.scope());
    const matching = rows.filter(({ metadata, verdict, container }) => (container ? this.filter.container(container) : this.filter.matches(metadata.name.toLowerCase(), verdict?.health)));
    const { column, isDescending } = this.#order ?? {};
    const sorted = columns.includes(column) ? sortRows(matching, columns.indexOf(column), isDescending) : matching;
    reconcile(this.root.querySelector("h2"), [el("b", {}, kind), el("span", {}, apiVersion)]);
    reconcile(this.root.querySelector("thead"), matching.length ? [el("tr", {}, columns.map((name) => this.#heading(name)))] : []);
    reconcile(this.root.querySelector("tbody"), sorted.map((row) => tableRow(row, columns, toHostTable ? row.href : linkTo(row, this.select.value))));
    setText(this.root.querySelector(".remark"), remarkOn(response, rows.length, matching.length));
  }

  /** The order that the user has chosen for this kind. Events start with the newest. */
  get #order() {
    return this.#orders.get(this.select.value) ?? (discovered.get(this.select.value)?.kind === "Event" ? { column: "Last Seen", isDescending: false } : null);
  }

  /** A column's heading. Its button sorts the list by that column, or reverses the order if it is already sorted so. */
  #heading(column) {
    const order = this.#order;
    const direction = order?.column === column && (order.isDescending ? "descending" : "ascending");
    const sort = () => {
      this.#orders.set(this.select.value, { column, isDescending: direction === "ascending" });
      this.update();
    };
    return el("th", { scope: "col", "aria-sort": direction, "data-key": column }, el("button", { class: "quiet", title: "Sort by this column", onclick: sort }, column));
  }
}

function tableRow({ metadata, verdict, cells: [name, ...cells] }, [, ...columns], href) {
  const mark = verdict?.health ? tile(verdict.health, HEALTH[verdict.health].name) : null;
  return el(
    "tr",
    { "data-key": `${metadata.namespace}/${name}`, class: cells[columns.indexOf("Type")] === "Warning" && "warning" },
    el("th", { scope: "row" }, mark, href ? el("a", { href }, name) : name),
    cells.map((cell, index) => el("td", { "data-key": columns[index] }, cell)),
  );
}

/** Add the name to a table, and also the namespace and the problem where they are needed. */
function withOwnColumns(columns, rows, showsNamespace) {
  const showsProblem = rows.some(({ verdict }) => verdict?.isProblem);
  const arrange = (name, namespace, others, problem) => [name, ...(showsNamespace ? [namespace] : []), ...others, ...(showsProblem ? [problem] : [])];
  const cellsOf = ({ metadata, cells, verdict }) => arrange(metadata.name, metadata.namespace, cells, verdict?.isProblem ? reasonOf(verdict) : "");
  return { columns: arrange("Name", "Namespace", columns, "Problem"), rows: rows.map((row) => ({ ...row, cells: cellsOf(row) })) };
}

/** The columns besides the name, and the rows: {object, metadata, cells}. An extension API server may send a plain list. */
function toTable({ columnDefinitions, rows, items }) {
  const shown = [...(columnDefinitions ?? []).entries()].filter(([, { name, priority }]) => !priority && name !== "Name");
  const format = (cell) => (typeof cell === "object" && cell ? JSON.stringify(cell) : String(cell ?? ""));
  const toRow = ({ object, cells }) => ({ object, metadata: object.metadata, cells: shown.map(([index]) => format(cells[index])) });
  return { columns: shown.map(([, { name }]) => name), rows: (rows ?? items?.map((object) => ({ object })) ?? []).map(toRow) };
}

function remarkOn(response, total, matching) {
  if (!response) return "Loading …";
  if (response instanceof Error) return response.message;
  if (response.metadata?.continue) return `Only the first ${LIMIT} objects are listed. Select a namespace, or use “ctl get”.`;
  return matching ? "" : total ? "No objects match the filter." : "No objects found.";
}
