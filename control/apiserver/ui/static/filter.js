// The filter in the sidebar. It accepts parts of names, and states such as "is:failing". The key "/" focuses it,
// and Enter opens the matching pod with the worst state.

import { byId, el, reconcile, setText } from "./dom.js";
import { linkTo } from "./links.js";
import { setFilterMatches } from "./nodes.js";
import { count } from "./quantities.js";
import { HEALTH } from "./status.js";

const MAX_LISTED = 30;
const ALIASES = new Map(Object.entries({ waiting: "pending", lost: "unreachable", ending: "terminating", done: "completed" })); // of earlier releases
const ADDRESS = "#/filter/";

/** The URL that sets the filter. */
export const linkToFilter = (text) => ADDRESS + encodeURIComponent(text);

export class Filter {
  #entries = []; // all pods of the model, the worst first

  constructor(changed) {
    Object.assign(this, { changed, input: byId("filter") });
    this.input.addEventListener("input", changed);
    this.input.addEventListener("keydown", ({ key }) => {
      if (key === "Escape") this.input.value = "";
      const worst = key === "Enter" && this.text && this.#entries.find(this.pod);
      if (worst) location.hash = linkTo(worst.pod);
      changed();
    });
    addEventListener("keydown", (event) => {
      if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.closest?.("textarea, input[type=search], input:not([type])")) return;
      event.preventDefault();
      if (!byId("search") && innerWidth <= 1200) location.hash = "#"; // the details panel covers the main view
      (byId("search") ?? this.input).select();
      (byId("search") ?? this.input).focus();
    });
  }

  get text() {
    return this.input.value.trim().toLowerCase();
  }

  /** Set the filter's text from the URL, if the URL is a filter link. */
  route() {
    if (!location.hash.startsWith(ADDRESS)) return;
    this.input.value = decodeURIComponent(location.hash.slice(ADDRESS.length));
    history.replaceState(null, "", "#");
    this.input.focus();
    this.changed();
  }

  /** Whether something with this name and state matches. */
  matches(name, health) {
    const hasState = (state) => health?.startsWith(state) || (health && ALIASES.get(state) === health);
    return this.text.split(/\s+/).every((word) => (word.startsWith("is:") ? hasState(word.slice(3)) : name.includes(word)));
  }

  /** Whether an entry of the model matches. */
  pod = ({ pod, state }) => this.matches(pod.metadata.name, state.health);
  matchesName = ({ name }) => this.matches(name.toLowerCase());

  /** Highlight the matching pods in the node overview, and list them. */
  draw({ byHealth, showsNamespaces }) {
    this.#entries = byHealth.flatMap(([, entries]) => entries);
    const entries = this.text ? this.#entries.filter(this.pod) : [];
    setFilterMatches(this.text ? new Set(entries.map(({ pod }) => pod.metadata.uid)) : null);
    const section = byId("matches");
    section.hidden = !this.text;
    const shown = entries.length > MAX_LISTED ? ` (showing ${MAX_LISTED})` : "";
    setText(section.querySelector("p"), entries.length ? `The filter matches ${count(entries.length, "pod")}${shown}:` : "No pods match the filter.");
    const namespaceOf = ({ metadata }) => showsNamespaces && el("span", { class: "in-namespace" }, `in ${metadata.namespace}`);
    const item = ({ pod, state: { health } }) =>
      el("li", { "data-key": pod.metadata.uid }, el("span", { class: "tile", "data-health": health, role: "img", "aria-label": HEALTH[health].name }), el("a", { href: linkTo(pod) }, pod.metadata.name), namespaceOf(pod));
    reconcile(section.querySelector("ul"), entries.slice(0, MAX_LISTED).map(item));
  }
}
