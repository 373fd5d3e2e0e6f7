// Reads the logs of pods and containers, and shows them as they grow.

import { el, setChildren, setText } from "./dom.js";
import { LogBuffer, MAX_KEPT, parseLine } from "./logbuffer.js";
import { request } from "./session.js";
import { moment } from "./timetravel.js";

const LINES = 500;
const PODS = 20;
const POLL_MS = 1000; // a browser opens six connections at most, so it cannot follow many logs
const COLORS = 4;

/** The last `limit` lines of a container's log, up to the time `at`: [{stamp, text}]. Throws ApiError, NetworkError. */
export async function readLog(pod, container, { limit = LINES, previous = false, after = "", at = moment()?.at } = {}) {
  const query = { container, timestamps: true, ...(after && { sinceTime: `${after.slice(0, 19)}Z` }) };
  if (!at) return lines(pod, { ...query, previous, tailLines: after ? MAX_KEPT : limit });
  // The node keeps the logs of a container's last two runs. Either may cover the selected time.
  const until = new Date(at).toISOString().replace("Z", "999999Z");
  const runs = await Promise.allSettled([true, false].map((previous) => lines(pod, { ...query, previous }, until, limit)));
  return runs.flatMap((run) => run.value ?? []).slice(-limit);
}

async function lines({ metadata }, query, until = "9", limit = MAX_KEPT) {
  const [namespace, name] = [metadata.namespace, metadata.name].map(encodeURIComponent);
  const response = await request(`/api/v1/namespaces/${namespace}/pods/${name}/log?${new URLSearchParams(query)}`);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let [kept, rest] = [[], ""];
  for (let done = false; !done; ) {
    const part = await reader.read();
    const whole = (rest + (part.value ?? "\n")).split("\n");
    rest = whole.pop();
    const parsed = whole.filter(Boolean).map(parseLine);
    kept = [...kept, ...parsed.filter(({ stamp }) => stamp <= until)].slice(-limit);
    done = part.done || parsed.some(({ stamp }) => stamp > until);
  }
  reader.cancel().catch(() => {});
  return kept;
}

/** Like `readLog`, for a Docker container. Lines from the same second as `after` may be returned again. */
export async function readContainerLog(id, after) {
  const response = await request(`/ui/host/containers/${id}/log?since=${Date.parse(`${after.slice(0, 19)}Z`) / 1000 || 0}`);
  return (await response.text()).split("\n").filter(Boolean).map(parseLine);
}

/** Calls `work` now, and then regularly while the tab is visible. */
export class Poller {
  #isClosed = false;

  constructor(work) {
    const poll = async (isFirst) => {
      if (this.#isClosed) return;
      if (isFirst || !document.hidden) await work();
      setTimeout(poll, POLL_MS);
    };
    poll(true);
  }

  close() {
    this.#isClosed = true;
  }
}

/** The lines of a log with a search field, and optionally other `tools`. It follows the end unless the user scrolls up. */
export class LogView {
  #lines = [];
  #remarks = [];
  #rows = new WeakMap(); // by line
  #colors = new Map(); // by label

  constructor(root, ...tools) {
    this.box = el("pre", { class: "log", tabindex: "0", role: "log", "aria-live": "off", "aria-label": "Log" });
    this.state = el("p", { class: "remark", role: "status" });
    this.search = el("input", { type: "search", id: "search", autocomplete: "off", oninput: () => this.show(this.#lines, this.#remarks) });
    root.replaceChildren(el("div", { class: "tools" }, el("label", {}, "Search ", this.search), tools), this.box, this.state);
  }

  show(lines, remarks) {
    [this.#lines, this.#remarks] = [lines, remarks];
    const { box } = this;
    const query = this.search.value.toLowerCase();
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
    const shown = lines.filter(({ label, text }) => `${label} ${text}`.toLowerCase().includes(query));
    setChildren(box, shown.map((line) => this.#rows.get(line) ?? this.#addRow(line)));
    setText(this.state, [query && `${shown.length} of ${lines.length} lines.`, ...remarks].filter(Boolean).join(" "));
    if (isAtEnd) box.scrollTop = box.scrollHeight;
  }

  #addRow(line) {
    const { stamp, label, title, text, isDivider } = line;
    if (!this.#colors.has(label)) this.#colors.set(label, this.#colors.size % COLORS);
    const time = el("time", { datetime: stamp, title: stamp }, new Date(stamp).toLocaleTimeString("en-GB"));
    const row = el("div", { class: isDivider && "divider" }, time, " ", label && el("b", { title, "data-color": this.#colors.get(label) }, `${label} | `), text);
    this.#rows.set(line, row);
    return row;
  }
}

/** The log of a pod, or of all pods of a workload or service. */
export class Log {
  #buffer = null;
  #poller = null;

  /** `podsOf()` returns the pods, initially at least one. `container` and `previous` are the initial selection. */
  constructor(root, podsOf, { container, previous }) {
    this.podsOf = podsOf;
    const pods = podsOf();
    this.container = containerSelector(pods[0], () => this.#start(), container);
    this.previous = el("input", { type: "checkbox", id: "previous", checked: previous, onchange: () => this.#start() });
    const restarted = ({ status }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])].some((container) => container.restartCount);
    const choice = !moment() && pods.some(restarted) && el("label", {}, this.previous, " previous container");
    this.view = new LogView(root, this.container.root, choice);
    this.#start();
  }

  close() {
    this.#poller?.close();
  }

  #start() {
    this.close();
    this.#buffer = new LogBuffer();
    if (moment()) this.#read(this.#buffer);
    else this.#poller = new Poller(() => this.#read(this.#buffer));
  }

  async #read(buffer) {
    const pods = this.podsOf().filter((pod) => pod.spec.nodeName);
    const source = (pod) => ({
      key: pod.metadata.uid,
      title: pod.metadata.name,
      label: pods.length > 1 ? pod.metadata.name.split("-").at(-1) : "",
      read: (after) => readLog(pod, this.container.value(), { previous: this.previous.checked, after }),
    });
    await buffer.read(pods.slice(0, PODS).map(source));
    if (buffer !== this.#buffer) return; // another container was selected meanwhile
    const empty = moment() ? "No log lines from that time are available." : "The log is empty.";
    this.view.show(buffer.lines, [buffer.errors[0]?.message ?? (!buffer.lines.length && empty), pods.length > PODS && `Showing the logs of ${PODS} of ${pods.length} pods.`]);
  }
}

/** A selector for the containers of a pod: {root, value()}. It is hidden if there is only one. */
export function containerSelector({ spec }, changed, selected = "") {
  const names = [...spec.containers, ...(spec.initContainers ?? []), ...(spec.ephemeralContainers ?? [])].map((container) => container.name);
  const select = el("select", { onchange: changed }, names.map((name) => el("option", { selected: name === selected }, name)));
  return { root: names.length > 1 && el("label", {}, "Container ", select), value: () => select.value };
}
