// The filter in the header. It accepts parts of names, and states (moods) such as "is:failing". The key "/" focuses it,
// and Enter opens the matching pod with the worst state.

import { byId, el, renew, say } from "./dom.js";
import { linkTo, light } from "./picture.js";
import { count } from "./quantities.js";
import { MOODS } from "./words.js";

const LISTED = 30;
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
      if (!byId("search") && innerWidth <= 1000) location.hash = "#"; // the details panel covers the header
      (byId("search") ?? this.input).select();
      (byId("search") ?? this.input).focus();
    });
  }

  get text() {
    return this.input.value.trim().toLowerCase();
  }

  /** Take the text from the URL, if it is one of `linkToFilter`. */
  route() {
    if (!location.hash.startsWith(ADDRESS)) return;
    this.input.value = decodeURIComponent(location.hash.slice(ADDRESS.length));
    history.replaceState(null, "", "#");
    this.input.focus();
    this.changed();
  }

  #passes(name, mood) {
    return this.text.split(/\s+/).every((word) => (word.startsWith("is:") ? mood?.startsWith(word.slice(3)) : name.includes(word)));
  }

  /** Whether an entry of the model matches. */
  pod = ({ pod, state }) => this.#passes(pod.metadata.name, state.mood);
  service = ({ name }) => this.#passes(name);

  /** Highlight the matching pods in the node overview, and list them. */
  draw({ moods }) {
    this.#entries = moods.flatMap(([, each]) => each);
    const entries = this.text ? this.#entries.filter(this.pod) : [];
    light(this.text ? new Set(entries.map(({ pod }) => pod.metadata.uid)) : null);
    const section = byId("matches");
    section.hidden = !this.text;
    const shown = entries.length > LISTED ? ` (showing ${LISTED})` : "";
    say(section.querySelector("p"), entries.length ? `The filter matches ${count(entries.length, "pod")}${shown}:` : "No pods match the filter.");
    const item = ({ pod, state: { mood } }) =>
      el("li", {}, el("span", { class: "crate", "data-mood": mood, role: "img", "aria-label": MOODS[mood].name }), el("a", { href: linkTo(pod) }, pod.metadata.name));
    renew(section.querySelector("ul"), entries.slice(0, LISTED).map(item));
  }
}
