// Reads the logs of pods and containers, and shows them as they grow.

import { el, isScrolledToEnd, setChildren, setText } from "./dom.js";
import { LogBuffer, MAX_KEPT, parseLine } from "./logbuffer.js";
import { connect, hasSockets, isSignedIn, request } from "./session.js";
import { moment } from "./timetravel.js";

const LINES = 500;
const PODS = 20;
const POLL_MS = 1000;
const MAX_STREAMS = 150; // a browser opens about 200 WebSockets at most, so further logs are polled
const COLORS = 4;
const RECENT_MS = 600_000; // a container without a readiness probe is ready between its crashes

let streamCount = 0;

const since = (stamp) => stamp && { sinceTime: `${stamp.slice(0, 19)}Z` };

function logPath({ metadata }, query) {
  const [namespace, name] = [metadata.namespace, metadata.name].map(encodeURIComponent);
  return `/api/v1/namespaces/${namespace}/pods/${name}/log?${new URLSearchParams(query)}`;
}

/** The last lines of a container's log, up to the time `at`, as a `LogBuffer` reads them. Throws ApiError, NetworkError. */
async function readLog(pod, container, { previous = false, after = "", at = moment()?.at, ...selection } = {}) {
  const query = { container, timestamps: true, ...selection, ...since(after) };
  const limit = after ? MAX_KEPT : LINES;
  const endOf = (all) => ({ lines: all.slice(-limit), isCut: all.length > limit });
  if (!at) return endOf(await lines(pod, { ...query, previous, tailLines: limit + 1 }, limit + 1));
  // The node keeps the logs of a container's last two runs. Either may cover the selected time.
  const until = new Date(at).toISOString().replace("Z", "999999Z");
  const runs = await Promise.allSettled([true, false].map((previous) => lines(pod, { ...query, previous }, limit + 1, until)));
  const [earlier, later] = runs.map((run) => run.value ?? []);
  return endOf([...earlier.filter(({ stamp }) => !later.length || stamp < later[0].stamp), ...later]); // both are the same run while it waits for a restart
}

async function lines(pod, query, limit, until = "9") {
  const response = await request(logPath(pod, query));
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

/** The sources for a `LogBuffer` of the last two runs of a pod's container, whose logs the node keeps. Kubernetes ignores `restartCount`. */
export function runsOf(pod, container) {
  const { state = {}, lastState, restartCount = 0 } = statusesOf(pod).find(({ name }) => name === container) ?? {};
  const source = (run, previous) => ({
    key: `${pod.metadata.uid}/${container}`,
    run,
    title: pod.metadata.name,
    hasEnded: previous,
    read: (after) => readLog(pod, container, { previous, after, at: null, restartCount: run }),
    follow: (after, ...rest) => followLog(logPath(pod, { container, timestamps: true, follow: true, restartCount: run, ...since(after) }), ...rest),
  });
  const isDue = !state.running && !state.terminated;
  const current = { ...source(restartCount, false), isWaiting: isDue && !lastState?.terminated, isBackingOff: isDue };
  return restartCount && !current.isWaiting ? [source(restartCount - 1, true), current] : [current];
}

export const statusesOf = ({ status }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? []), ...(status.ephemeralContainerStatuses ?? [])];

/** The name of the pod's container that has crashed or, if none has, that runs without being ready. */
export function failingContainer({ status }) {
  const statuses = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  const hasCrashed = ({ ready, state, lastState }) => (state?.terminated ? state.terminated.exitCode : lastState?.terminated && (!ready || Date.now() - Date.parse(lastState.terminated.finishedAt) < RECENT_MS));
  return (statuses.find(hasCrashed) ?? statuses.find(({ ready, state }) => state?.running && !ready))?.name;
}

/** The source for a `LogBuffer` of a Docker container. */
export function containerSource(id) {
  const path = (after) => `/ui/host/containers/${id}/log?since=${Date.parse(`${after.slice(0, 19)}Z`) / 1000 || 0}`;
  return {
    key: id,
    async read(after) {
      const response = await request(path(after));
      return { lines: (await response.text()).split("\n").filter(Boolean).map(parseLine), isCut: response.headers.get("Knarr-Log-Cut") === "true" };
    },
    follow: (after, ...rest) => followLog(path(after), ...rest),
  };
}

/** Pass the lines of a log to `add` as they arrive over a WebSocket. Resolves to whether the log was complete. */
function followLog(path, add, signal) {
  if (!hasSockets() || signal.aborted || streamCount >= MAX_STREAMS) return false;
  const socket = connect(path, "binary.k8s.io");
  const decoder = new TextDecoder();
  const close = () => socket.close();
  let rest = "";
  streamCount += 1;
  signal.addEventListener("abort", close);
  socket.binaryType = "arraybuffer";
  socket.onmessage = ({ data }) => {
    const whole = (rest + decoder.decode(data, { stream: true })).split("\n");
    rest = whole.pop();
    add(whole.filter(Boolean).map(parseLine));
  };
  return new Promise((resolve) => {
    socket.onclose = ({ code }) => {
      streamCount -= 1;
      signal.removeEventListener("abort", close);
      const isError = rest && !/^\d{4}-/.test(rest); // the server's message has no timestamp
      if (rest && !isError) add([parseLine(rest)]);
      resolve(code === 1000 && !isError);
    };
  });
}

/** Calls `work` now and then regularly, also in a hidden tab, until it is closed or the session ends. */
export class Poller {
  #isClosed = false;

  /** `cleanUp` is called when the poller is closed. */
  constructor(work, cleanUp = () => {}) {
    this.cleanUp = cleanUp;
    const poll = async () => {
      if (this.#isClosed || !isSignedIn()) return;
      await work();
      setTimeout(poll, POLL_MS);
    };
    poll();
  }

  close() {
    this.#isClosed = true;
    this.cleanUp();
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
    const isAtEnd = isScrolledToEnd(box);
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
  #firstRuns = new Map(); // by pod, the run at which the log starts

  /** `podsOf()` returns the pods, initially at least one. `container` and `previous` are the initial selection. */
  constructor(root, podsOf, { container, previous }) {
    this.podsOf = podsOf;
    const pods = podsOf();
    const troubled = pods.find(failingContainer);
    this.container = containerSelector(troubled ?? pods[0], () => this.#start(), container || (troubled && failingContainer(troubled)));
    this.previous = el("input", { type: "checkbox", id: "previous", checked: previous, onchange: () => this.#start() });
    const restarted = (pod) => statusesOf(pod).some((container) => container.restartCount);
    const choice = !moment() && pods.some(restarted) && el("label", {}, this.previous, " previous container");
    this.view = new LogView(root, this.container.root, choice);
    this.#start();
  }

  close() {
    this.#poller?.close();
  }

  #start() {
    this.close();
    const buffer = new LogBuffer();
    this.#buffer = buffer;
    this.#firstRuns.clear();
    if (moment()) this.#read(buffer);
    else this.#poller = new Poller(() => this.#read(buffer), () => buffer.close());
  }

  /** The runs of a pod's selected container that are shown: the selected run, and those that have started since. */
  #runsOf(pod) {
    const container = this.container.value();
    const { uid, name } = pod.metadata;
    if (moment()) return [{ key: uid, title: name, read: () => readLog(pod, container) }];
    const runs = runsOf(pod, container);
    const previous = runs.find(({ isBackingOff }) => isBackingOff) ?? runs[0]; // as for `ctl logs --previous`
    if (!this.#firstRuns.has(uid)) this.#firstRuns.set(uid, (this.previous.checked ? previous : runs.at(-1)).run);
    const first = this.#firstRuns.get(uid);
    const shown = this.previous.checked ? [previous] : runs.filter(({ run }) => run >= first);
    return shown.map((source) => ({ ...source, opening: (run) => run > first && `restart ${run}` }));
  }

  async #read(buffer) {
    const pods = this.podsOf().filter((pod) => pod.spec.nodeName);
    const sources = pods.slice(0, PODS).flatMap((pod) => this.#runsOf(pod));
    await buffer.read(sources.map((source) => ({ ...source, label: pods.length > 1 ? source.title.split("-").at(-1) : "" })));
    if (buffer !== this.#buffer) return; // another container was selected meanwhile
    const empty = moment() ? "No log lines from that time are available." : "The log is empty.";
    const { lines } = buffer;
    this.view.show(lines, [buffer.errors[0]?.message ?? (!lines.length && empty), pods.length > PODS && `Showing the logs of ${PODS} of ${pods.length} pods.`]);
  }
}

/** A selector for the containers of a pod: {root, value()}. It is hidden if there is only one. */
export function containerSelector({ spec, status }, changed, selected = "") {
  // Until the init containers have finished, the others have neither a log nor a process.
  const isInitialized = status.conditions?.some(({ type, status }) => type === "Initialized" && status === "True");
  if (!isInitialized) selected ||= status.initContainerStatuses?.findLast(({ state, lastState }) => !state?.waiting || lastState?.terminated)?.name;
  const names = [...spec.containers, ...(spec.initContainers ?? []), ...(spec.ephemeralContainers ?? [])].map((container) => container.name);
  const select = el("select", { onchange: changed }, names.map((name) => el("option", { selected: name === selected }, name)));
  return { root: names.length > 1 && el("label", {}, "Container ", select), value: () => select.value };
}
