// The filter in the header. It takes parts of names, and moods as in "is:failing". The key "/" leads to it, and
// Enter opens the worst pod that passes.

import { byId, el, renew, say } from "./dom.js";
import { linkTo, light } from "./picture.js";
import { count } from "./quantities.js";
import { MOODS } from "./words.js";

const LISTED = 30;
const ADDRESS = "#/filter/";

/** The address that sets the filter. */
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
      if (!byId("search") && innerWidth <= 1000) location.hash = "#"; // the story covers the header
      (byId("search") ?? this.input).select();
      (byId("search") ?? this.input).focus();
    });
  }

  get text() {
    return this.input.value.trim().toLowerCase();
  }

  /** Take the text from the address, if that is one of `linkToFilter`. */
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

  /** Whether an entry of the model passes. */
  pod = ({ pod, state }) => this.#passes(pod.metadata.name, state.mood);
  service = ({ name }) => this.#passes(name);

  /** Light the pods that pass in the picture, and list them. */
  draw({ moods }) {
    this.#entries = moods.flatMap(([, each]) => each);
    const entries = this.text ? this.#entries.filter(this.pod) : [];
    light(this.text ? new Set(entries.map(({ pod }) => pod.metadata.uid)) : null);
    const section = byId("matches");
    section.hidden = !this.text;
    const shown = entries.length > LISTED ? `, of which these are ${LISTED}` : "";
    say(section.querySelector("p"), entries.length ? `The filter lets through ${count(entries.length, "pod")}${shown}:` : "No pod passes the filter.");
    const item = ({ pod, state: { mood } }) =>
      el("li", {}, el("span", { class: "crate", "data-mood": mood, role: "img", "aria-label": MOODS[mood].name }), el("a", { href: linkTo(pod) }, pod.metadata.name));
    renew(section.querySelector("ul"), entries.slice(0, LISTED).map(item));
  }
}
