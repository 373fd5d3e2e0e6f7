// The filter in the sidebar. It accepts parts of names, and states such as "is:failing". The key "/" focuses it,
// and Enter opens the first row of a list. On the overview, it opens the match with the worst state.

import { byId, el, reconcile, setText, tile } from "./dom.js";
import { linkTo, linkToContainer } from "./links.js";
import { setFilterMatches } from "./nodes.js";
import { count } from "./quantities.js";
import { HEALTH } from "./status.js";

const MAX_LISTED = 30;
const ADDRESS = "#/filter/";

/** The URL that sets the filter. */
export const linkToFilter = (text) => ADDRESS + encodeURIComponent(text);

export class Filter {
  #entries = []; // all pods of the model, the worst first
  #containers = [];

  /** `firstRow()` returns the URL of the first row of the list that is shown, or null on the overview. */
  constructor(changed, firstRow) {
    Object.assign(this, { changed, input: byId("filter") });
    this.input.addEventListener("input", changed);
    this.input.addEventListener("keydown", ({ key }) => {
      if (key === "Escape") this.input.value = "";
      const link = key === "Enter" && this.text && (firstRow() ?? this.#worstMatch());
      if (link) location.hash = link;
      changed();
    });
    addEventListener("keydown", (event) => {
      if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.closest?.("textarea, input[type=search], input:not([type])")) return;
      event.preventDefault();
      if (!byId("search") && !byId("details").hidden && innerWidth <= 1200) location.hash = "#"; // the details panel covers the main view
      (byId("search") ?? this.input).select();
      (byId("search") ?? this.input).focus();
    });
  }

  /** The URL of the first matching pod or container that has a problem, or else of the first match. */
  #worstMatch() {
    const pods = this.#entries.filter(this.pod).map(({ pod, state }) => ({ ...state, link: linkTo(pod) }));
    const containers = this.#containers.filter(this.container).map((container) => ({ ...container.verdict, link: linkToContainer(container) }));
    const matches = [...pods, ...containers];
    return (matches.find(({ isProblem }) => isProblem) ?? matches[0])?.link;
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

  /** Whether something with this name and one of these states matches. */
  matches(name, ...states) {
    const hasState = (prefix) => states.some((state) => state?.startsWith(prefix));
    return this.text.split(/\s+/).every((word) => (word.startsWith("is:") ? hasState(word.slice(3)) : name.includes(word)));
  }

  /** Whether an entry of the model matches. */
  pod = ({ pod, state }) => this.matches(pod.metadata.name, state.health);
  container = ({ name, project, image, state, ports, verdict }) => {
    const text = [name, project, image, state, ...ports.flatMap(({ publicPort, privatePort }) => [publicPort || "", privatePort])].join(" ");
    return this.matches(text.toLowerCase(), verdict.health, state);
  };
  service = ({ name, state }) => this.matches(name, state.health);

  /** Highlight the matching pods in the node overview, and list them together with the matching containers. */
  draw({ byHealth, showsNamespaces }, allContainers) {
    this.#entries = byHealth.flatMap(([, entries]) => entries);
    this.#containers = allContainers;
    const entries = this.text ? this.#entries.filter(this.pod) : [];
    setFilterMatches(this.text ? new Set(entries.map(({ pod }) => pod.metadata.uid)) : null);
    const section = byId("matches");
    section.hidden = !this.text;
    const containers = this.text ? allContainers.filter(this.container) : [];
    const found = [entries.length && count(entries.length, "pod"), containers.length && count(containers.length, "container")].filter(Boolean);
    const shown = entries.length + containers.length > MAX_LISTED ? ` (showing ${MAX_LISTED})` : "";
    setText(section.querySelector("p"), found.length ? `The filter matches ${found.join(" and ")}${shown}:` : "No pods or containers match the filter.");
    const item = ({ href, name, health, namespace }) =>
      el(
        "li",
        { "data-key": href },
        tile(health, HEALTH[health].name),
        el("a", { href }, name),
        showsNamespaces && namespace && el("span", { class: "in-namespace" }, `in ${namespace}`),
      );
    const items = [
      ...entries.map(({ pod, state }) => ({ href: linkTo(pod), name: pod.metadata.name, namespace: pod.metadata.namespace, health: state.health })),
      ...containers.map((container) => ({ href: linkToContainer(container), name: container.name, health: container.verdict.health })),
    ];
    reconcile(section.querySelector("ul"), items.slice(0, MAX_LISTED).map(item));
  }
}
