// The log of a pod, or of all pods of a workload or service, in chronological order and followed as it grows.

import { arrange, el, say } from "./dom.js";
import { moment } from "./past.js";
import { ask } from "./session.js";

const LINES = 500;
const KEPT = 5000;
const PODS = 20;
const POLL_MS = 1500; // a browser opens six connections at most, so it cannot follow many logs
const CONTROLS = /\x1b\[[0-9;?]*[A-Za-z]|\x1b\][^\x07]*\x07|[\x00-\x08\x0b-\x1f]/g;

/** The last `most` lines of a container's log, up to the moment that is shown: [{stamp, text}]. Throws Refused, Lost. */
export async function readLog(pod, container, { most = LINES, previous = false, after = "" } = {}) {
  const query = { container, timestamps: true, ...(after && { sinceTime: `${after.slice(0, 19)}Z` }) };
  if (!moment()) return (await lines(pod, { ...query, previous, tailLines: most })).filter(({ stamp }) => stamp > after);
  // The node keeps the logs of a container's last two runs. Either may cover the selected time.
  const until = new Date(moment().at).toISOString().replace("Z", "999999Z");
  const runs = await Promise.allSettled([true, false].map((previous) => lines(pod, { ...query, previous }, until, most)));
  return runs.flatMap((each) => each.value ?? []).slice(-most);
}

async function lines({ metadata }, query, until = "9", most = KEPT) {
  const [namespace, name] = [metadata.namespace, metadata.name].map(encodeURIComponent);
  const answer = await ask(`/api/v1/namespaces/${namespace}/pods/${name}/log?${new URLSearchParams(query)}`);
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let [kept, rest] = [[], ""];
  for (let done = false; !done; ) {
    const part = await reader.read();
    const whole = (rest + (part.value ?? "\n")).split("\n");
    rest = whole.pop();
    const read = whole.filter(Boolean).map(parse);
    kept = [...kept, ...read.filter(({ stamp }) => stamp <= until)].slice(-most);
    done = part.done || read.some(({ stamp }) => stamp > until);
  }
  reader.cancel().catch(() => {});
  return kept;
}

/** A line with its timestamp, which is padded so that timestamps compare as strings. */
function parse(line) {
  const [, seconds = "", fraction = "", text = line] = /^(\S{19})(?:\.(\d+))?Z ?(.*)$/s.exec(line) ?? [];
  return { stamp: `${seconds}.${fraction.padEnd(9, "0")}Z`, text: text.replace(CONTROLS, "") };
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
    this.container = chooser(pods[0], () => this.#start(), container);
    this.previous = el("input", { type: "checkbox", id: "previous", checked: previous, onchange: () => this.#start() });
    this.search = el("input", { type: "search", id: "search", autocomplete: "off", oninput: () => this.#draw() });
    const restarted = ({ status }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])].some((each) => each.restartCount);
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
    const how = (pod) => ({ previous: this.previous.checked, after: this.#last.get(pod.metadata.uid) });
    const answers = await Promise.allSettled(pods.map((pod) => readLog(pod, this.container.value(), how(pod))));
    if (round !== this.#round) return;
    const fresh = answers.flatMap(({ value = [] }, place) => {
      const { uid, name } = pods[place].metadata;
      if (value.length) this.#last.set(uid, value.at(-1).stamp);
      return value.map((line) => ({ ...line, pod: all.length > 1 ? name : "" }));
    });
    if (fresh.length) this.#lines = [...this.#lines, ...fresh].sort((a, b) => (a.stamp < b.stamp ? -1 : +(a.stamp > b.stamp))).slice(-KEPT);
    const empty = moment() ? "No log lines from that time are available." : "The log is empty.";
    this.remarks = [
      answers.find((each) => each.reason)?.reason.message ?? (!this.#lines.length && empty),
      all.length > PODS && `Showing the logs of ${PODS} of ${all.length} pods.`,
    ];
    this.#draw();
    if (!moment()) this.#timer = setTimeout(() => this.#read(round), POLL_MS);
  }

  #draw() {
    const { text: box } = this;
    const wanted = this.search.value.toLowerCase();
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
    const shown = this.#lines.filter(({ pod, text }) => `${pod} ${text}`.toLowerCase().includes(wanted));
    arrange(box, shown.map((line) => (line.element ??= row(line))));
    say(this.state, [wanted && `${shown.length} of ${this.#lines.length} lines.`, ...(this.remarks ?? [])].filter(Boolean).join(" "));
    if (isAtEnd) box.scrollTop = box.scrollHeight;
  }
}

function row({ stamp, pod, text }) {
  const time = el("time", { datetime: stamp, title: stamp }, new Date(stamp).toLocaleTimeString("en-GB"));
  return el("div", {}, time, " ", pod && el("b", { title: pod }, `${pod.split("-").at(-1)} `), text);
}

/** A selector for the containers of a pod: {root, value()}. It is hidden if there is only one. */
export function chooser({ spec }, changed, chosen = "") {
  const names = [...spec.containers, ...(spec.initContainers ?? []), ...(spec.ephemeralContainers ?? [])].map((each) => each.name);
  const select = el("select", { onchange: changed }, names.map((name) => el("option", { selected: name === chosen }, name)));
  return { root: names.length > 1 && el("label", {}, "Container ", select), value: () => select.value };
}
