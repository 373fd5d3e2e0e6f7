// The time slider: shows the cluster as it was at any moment that the store still has.

import { byId, el, setChildren, setText } from "./dom.js";
import { atVersion } from "./live.js";
import { formatDuration } from "./quantities.js";
import { ApiError, getJson } from "./session.js";

const LISTS = ["nodes", "pods", "jobs", "cronjobs", "replicasets", "statefulsets", "services", "slices", "ingresses", "gateways", "httproutes", "grpcroutes"];
const SETTLE_MS = 150;
const REFRESH_MS = 20_000;

let shown = null;
/** The moment that is shown: {at, version}; null for now. */
export const moment = () => shown;
/** The reference time for durations. */
export const now = () => shown?.at ?? Date.now();

export class TimeTravel {
  /** The lists of the moment that is shown, by their names; null for now. */
  objects = null;
  #timer = 0;
  #requestNumber = 0;
  #commands = []; // {at, text}, the newest first
  #oldest = Date.now();
  #end = Date.now(); // the time at the slider's right end, which stands still while the slider is in the past
  #isInPast = false;

  /** `pathOf(name)` is the path of a list, if the cluster has it, and `changed` is called when there is something to draw. */
  constructor(pathOf, changed) {
    Object.assign(this, { pathOf, changed, root: byId("time"), slider: byId("moment"), back: byId("back") });
    this.slider.addEventListener("input", () => {
      this.#scale();
      this.#move();
    });
    for (const name of ["pointerenter", "focusin"]) this.root.addEventListener(name, () => this.#refresh());
    this.back.addEventListener("click", () => {
      this.slider.focus();
      this.#go(null);
    });
    byId("earlier").addEventListener("click", () => this.#step(-1));
    byId("later").addEventListener("click", () => this.#step(1));
    this.#refresh();
    setInterval(() => document.hidden || this.objects || this.#refresh(), REFRESH_MS);
  }

  /** Fetch how far back the slider can go, and the commands that users ran in that time. */
  async #refresh() {
    try {
      const { oldestTime } = await getJson("/knarr/v1/moment");
      const { versions } = await getJson("/knarr/v1/changes?limit=200");
      this.#oldest = Date.parse(oldestTime);
      this.root.hidden = !(Date.now() - this.#oldest > 10_000);
      this.#commands = commandsOf(versions);
      this.#scale();
      this.#updateLabel();
    } catch (err) {
      if (err instanceof ApiError) this.root.hidden = true; // this cluster keeps no history, or the user may not read it
    }
  }

  /** Extend the slider to now, with a mark for each command. Hovering over a mark shows its command; a click jumps to it. */
  #scale() {
    if (this.#isInPast) return;
    this.#end = Date.now();
    const seconds = Math.floor((this.#end - this.#oldest) / 1000);
    this.slider.min = -seconds;
    const marks = this.#commands.map((command) => {
      const mark = el("i", { onclick: () => this.#go(command), onpointerenter: () => this.#showCommand(command), onpointerleave: () => this.#updateLabel() });
      mark.style.left = `${100 - (100 * (this.#end - command.at)) / 1000 / seconds}%`;
      return mark;
    });
    setChildren(byId("marks"), marks);
  }

  /** The slider's first position after a command. */
  #positionOf({ at }) {
    return Math.min(-1, Math.ceil((at - this.#end) / 1000));
  }

  #step(direction) {
    this.#scale();
    const beyond = this.#commands.filter((command) => Math.sign(this.#positionOf(command) - this.slider.value) === direction);
    if (beyond.length || direction > 0) this.#go(direction < 0 ? beyond[0] : beyond.at(-1));
  }

  #go(command) {
    this.#scale();
    this.slider.value = command ? this.#positionOf(command) : 0;
    this.#move();
  }

  /** The time at the slider's position; null for now. */
  get #at() {
    return Number(this.slider.value) ? this.#end + this.slider.value * 1000 : null;
  }

  #move() {
    this.#isInPast = Boolean(this.#at);
    this.#updateLabel();
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#show(this.#at), SETTLE_MS);
  }

  #updateLabel() {
    const at = this.#at;
    const text = at ? `${new Date(at).toLocaleTimeString("en-GB")}, ${formatDuration(Date.now() - at)} ago` : "now";
    setText(byId("when"), text);
    this.slider.setAttribute("aria-valuetext", text);
    this.back.hidden = !at;
    document.body.classList.toggle("past", Boolean(at));
    this.#showCommand(at && this.#commands.find((command) => this.#positionOf(command) <= this.slider.value), "Last command: ");
  }

  #showCommand(command, lead = "") {
    setText(byId("last-command"), command ? `${lead}${new Date(command.at).toLocaleTimeString("en-GB")}, ${command.text}` : "");
  }

  async #show(at) {
    const number = (this.#requestNumber += 1);
    try {
      const version = at && (await getJson(`/knarr/v1/moment?secondsAgo=${(Date.now() - at) / 1000}`)).resourceVersion;
      const objects = at && (await this.#lists(version));
      if (number !== this.#requestNumber) return; // the slider has moved on
      this.objects = objects;
      shown = at && { at, version };
      this.changed();
    } catch (err) {
      if (number === this.#requestNumber) setText(byId("when"), err.message);
    }
  }

  async #lists(version) {
    const results = await Promise.allSettled(LISTS.map((name) => this.pathOf(name) && getJson(`${this.pathOf(name)}?${atVersion(version)}`)));
    if (results[1].status === "rejected") throw results[1].reason;
    return Object.fromEntries(LISTS.map((name, index) => [name, results[index].value?.items ?? []]));
  }
}

/** The commands of users, from their writes. All writes of a command have the same trace id. */
function commandsOf(versions) {
  const writes = new Map();
  for (const version of versions) {
    const key = version.traceId || version.resourceVersion;
    writes.set(key, [...(writes.get(key) ?? []), version]);
  }
  return [...writes.values()].map(([{ time, user, verb, object }, ...more]) => {
    const what = `${verb === "update deletion" ? "delete" : verb} ${object.kind.toLowerCase()} ${object.name}`;
    return { at: Date.parse(time), text: `${user}: ${what}${more.length ? `, and ${more.length} more` : ""}` };
  });
}
