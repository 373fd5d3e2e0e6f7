// The log of a pod, or of all pods of a workload or service, in chronological order and followed as it grows.

import { el, setChildren, setText } from "./dom.js";
import { request } from "./session.js";
import { moment } from "./timetravel.js";

const LINES = 500;
const MAX_KEPT = 5000;
const PODS = 20;
const POLL_MS = 1500; // a browser opens six connections at most, so it cannot follow many logs
const CONTROLS = /\x1b\[[0-9;?]*[A-Za-z]|\x1b\][^\x07]*\x07|[\x00-\x08\x0b-\x1f]/g;

export const stripControls = (text) => text.replace(CONTROLS, "");

/** The last `limit` lines of a container's log, up to the moment that is shown: [{stamp, text}]. Throws ApiError, NetworkError. */
export async function readLog(pod, container, { limit = LINES, previous = false, after = "" } = {}) {
  const query = { container, timestamps: true, ...(after && { sinceTime: `${after.slice(0, 19)}Z` }) };
  if (!moment()) return (await lines(pod, { ...query, previous, tailLines: limit })).filter(({ stamp }) => stamp > after);
  // The node keeps the logs of a container's last two runs. Either may cover the selected time.
  const until = new Date(moment().at).toISOString().replace("Z", "999999Z");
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
    const parsed = whole.filter(Boolean).map(parse);
    kept = [...kept, ...parsed.filter(({ stamp }) => stamp <= until)].slice(-limit);
    done = part.done || parsed.some(({ stamp }) => stamp > until);
  }
  reader.cancel().catch(() => {});
  return kept;
}

/** A line with its timestamp, which is padded so that timestamps compare as strings. */
function parse(line) {
  const [, seconds = "", fraction = "", text = line] = /^(\S{19})(?:\.(\d+))?Z ?(.*)$/s.exec(line) ?? [];
  return { stamp: `${seconds}.${fraction.padEnd(9, "0")}Z`, text: stripControls(text) };
}

export class Log {
  #lines = [];
  #last = new Map(); // the newest time that was read, by the pod's uid
  #timer = 0;
  #round = 0;

  /** `podsOf()` returns the pods, initially at least one. `container` and `previous` are the initial selection. */
  constructor(root, podsOf, { container, previous }) {
    this.podsOf = podsOf;
    const pods = podsOf();
    this.text = el("pre", { class: "log", tabindex: "0", role: "log", "aria-live": "off", "aria-label": "Log" });
    this.state = el("p", { class: "remark", role: "status" });
    this.container = containerSelector(pods[0], () => this.#start(), container);
    this.previous = el("input", { type: "checkbox", id: "previous", checked: previous, onchange: () => this.#start() });
    this.search = el("input", { type: "search", id: "search", autocomplete: "off", oninput: () => this.#draw() });
    const restarted = ({ status }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])].some((container) => container.restartCount);
    const choice = !moment() && pods.some(restarted) && el("label", {}, this.previous, " previous container");
    root.replaceChildren(el("div", { class: "tools" }, el("label", {}, "Search ", this.search), this.container.root, choice), this.text, this.state);
    this.#start();
  }

  close() {
    this.#round += 1;
    clearTimeout(this.#timer);
  }

  #start() {
    this.close();
    this.#lines = [];
    this.#last.clear();
    this.#read(this.#round);
  }

  async #read(round) {
    const all = this.podsOf().filter((pod) => pod.spec.nodeName);
    const pods = document.hidden && this.#last.size ? [] : all.slice(0, PODS);
    const options = (pod) => ({ previous: this.previous.checked, after: this.#last.get(pod.metadata.uid) });
    const results = await Promise.allSettled(pods.map((pod) => readLog(pod, this.container.value(), options(pod))));
    if (round !== this.#round) return;
    const fresh = results.flatMap(({ value = [] }, index) => {
      const { uid, name } = pods[index].metadata;
      if (value.length) this.#last.set(uid, value.at(-1).stamp);
      return value.map((line) => ({ ...line, pod: all.length > 1 ? name : "" }));
    });
    if (fresh.length) this.#lines = [...this.#lines, ...fresh].sort((a, b) => (a.stamp < b.stamp ? -1 : +(a.stamp > b.stamp))).slice(-MAX_KEPT);
    const empty = moment() ? "No log lines from that time are available." : "The log is empty.";
    this.remarks = [
      results.find((result) => result.reason)?.reason.message ?? (!this.#lines.length && empty),
      all.length > PODS && `Showing the logs of ${PODS} of ${all.length} pods.`,
    ];
    this.#draw();
    if (!moment()) this.#timer = setTimeout(() => this.#read(round), POLL_MS);
  }

  #draw() {
    const { text: box } = this;
    const query = this.search.value.toLowerCase();
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
    const shown = this.#lines.filter(({ pod, text }) => `${pod} ${text}`.toLowerCase().includes(query));
    setChildren(box, shown.map((line) => (line.element ??= row(line))));
    setText(this.state, [query && `${shown.length} of ${this.#lines.length} lines.`, ...(this.remarks ?? [])].filter(Boolean).join(" "));
    if (isAtEnd) box.scrollTop = box.scrollHeight;
  }
}

function row({ stamp, pod, text }) {
  const time = el("time", { datetime: stamp, title: stamp }, new Date(stamp).toLocaleTimeString("en-GB"));
  return el("div", {}, time, " ", pod && el("b", { title: pod }, `${pod.split("-").at(-1)} `), text);
}

/** A selector for the containers of a pod: {root, value()}. It is hidden if there is only one. */
export function containerSelector({ spec }, changed, selected = "") {
  const names = [...spec.containers, ...(spec.initContainers ?? []), ...(spec.ephemeralContainers ?? [])].map((container) => container.name);
  const select = el("select", { onchange: changed }, names.map((name) => el("option", { selected: name === selected }, name)));
  return { root: names.length > 1 && el("label", {}, "Container ", select), value: () => select.value };
}
