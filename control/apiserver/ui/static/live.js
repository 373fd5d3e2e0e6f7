// A live copy of a list of objects: list, then watch from the list's version, and repeat.

import { ApiError, NetworkError, connect, getJson, hasSockets } from "./session.js";

const PAGE = 250;
const POLL_MS = 4000;
const REFUSED_MS = 5000; // the user may be granted the permission later
const WAIT_MS = [500, 1000, 2000, 4000, 8000];

/** Keeps `objects` (by uid) in sync with the list at `path`. Calls `changed()` after each change, at most once a frame. */
export class LiveList {
  /** `state` is "loading", "live", "polling" (no WebSocket), "lost", "refused" or "closed"; `why` explains it. */
  state = "loading";
  why = "";
  objects = new Map();
  /** How often the list has missed changes, because it had to be loaded again. */
  gaps = 0;
  /** Whether `changed()` is called at once for every change. */
  isEager = false;
  #failures = 0;
  #unopened = 0;
  #socket = null;
  #timer = 0;
  #frameRequest = 0;

  constructor(path, changed, query = "") {
    this.path = path;
    this.query = query;
    this.changed = changed;
    this.#list();
  }

  get items() {
    return [...this.objects.values()];
  }

  close() {
    this.state = "closed";
    clearTimeout(this.#timer);
    this.#socket?.close();
  }

  /** Try again now, after the network or the session came back. */
  retry() {
    if (this.state !== "lost") return;
    clearTimeout(this.#timer);
    this.#list();
  }

  async #list() {
    try {
      const [items, version] = await this.#pages();
      if (this.state === "closed") return;
      this.#failures = 0;
      if (["live", "lost"].includes(this.state)) this.gaps += 1;
      this.objects = new Map(items.map((item) => [item.metadata.uid, item]));
      const watches = hasSockets() && this.#unopened < 2; // otherwise something on the network path blocks them
      this.#setState(watches ? "live" : "polling");
      if (watches) this.#watch(version);
      else this.#schedule(() => this.#list(), POLL_MS);
    } catch (err) {
      if (this.state === "closed") return;
      this.why = err.message;
      if (!(err instanceof ApiError) || err.code >= 500 || [410, 429].includes(err.code)) return this.#retryLater(err);
      if (err.code === 403) this.#schedule(() => this.#list(), REFUSED_MS);
      this.#setState("refused");
    }
  }

  /** All objects, fetched in pages so that the server can serve other requests in between. Returns [items, version]. */
  async #pages() {
    const items = [];
    let next = "";
    for (;;) {
      const list = await getJson(this.#url(`limit=${PAGE}${next && `&continue=${encodeURIComponent(next)}`}`));
      items.push(...list.items);
      next = list.metadata.continue;
      if (!next || this.state === "closed") return [items, list.metadata.resourceVersion];
    }
  }

  #retryLater(err) {
    if (!(err instanceof NetworkError) && !(err instanceof ApiError)) throw err;
    this.#unopened = 0; // the server was unreachable, so WebSockets may still work
    this.#setState("lost");
    this.#schedule(() => this.#list(), WAIT_MS[Math.min(this.#failures++, WAIT_MS.length - 1)]);
  }

  #watch(version) {
    const socket = connect(this.#url(`watch=true&allowWatchBookmarks=true&resourceVersion=${version}`), "v1.watch");
    this.#socket = socket;
    this.#unopened += 1;
    socket.onopen = () => {
      this.#unopened = 0;
    };
    socket.onmessage = (message) => {
      const { type, object } = JSON.parse(message.data);
      if (type === "ERROR") {
        version = ""; // it is too old
        return socket.close();
      }
      version = object.metadata.resourceVersion;
      if (type === "DELETED") this.objects.delete(object.metadata.uid);
      else if (type !== "BOOKMARK") this.objects.set(object.metadata.uid, object);
      if (type !== "BOOKMARK") this.#setState("live");
    };
    socket.onclose = () => {
      if (this.state === "closed") return;
      // If it never opened, a list reveals the cause, which browsers hide: the server is down, or the session has expired.
      if (version && !this.#unopened) this.#schedule(() => this.#watch(version), 50);
      else this.#schedule(() => this.#list(), WAIT_MS[this.#unopened ? 1 : 0]);
    };
  }

  #url(more = "") {
    const query = [this.query, more].filter(Boolean).join("&");
    return this.path + (query && `?${query}`);
  }

  #schedule(work, delay) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(work, delay);
  }

  #setState(state) {
    this.state = state;
    if (this.isEager || document.hidden) return this.changed(this); // a hidden tab gets no frames
    this.#frameRequest ||= requestAnimationFrame(() => {
      this.#frameRequest = 0;
      this.changed(this);
    });
  }
}

/** A list as it was at a version of the store. It has the members of `LiveList`, and calls `changed()` once. */
export class PastList {
  state = "loading";
  why = "";
  items = [];

  constructor(path, changed, query, version) {
    getJson(`${path}?${query}&${atVersion(version)}`)
      .then(({ items }) => Object.assign(this, { items, state: "past" }), (err) => Object.assign(this, { why: err.message, state: "refused" }))
      .then(() => changed(this));
  }

  close() {}
}

/** The query for a list at a version. */
export const atVersion = (version) => `resourceVersion=${version}&resourceVersionMatch=Exact`;
