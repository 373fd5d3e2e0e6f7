// Merges the logs of several containers, and keeps their lines after the containers are gone. This module does no I/O.
//
// A source is one run of a container: {key, run, label, title, opening, isWaiting, hasEnded, read, follow}.
//
//   key        the same for all runs of a container
//   run        the number of the run; undefined if all runs share one log, as those of a Docker container do
//   opening    takes the number of a run, and returns the text of the divider before it, if there should be one
//   isWaiting  the run has not started, so it has no lines to lose
//   hasEnded   the run has ended, so it is read only once more
//   read       takes a timestamp, and returns the lines since that second: {lines: [{stamp, text}], isCut}. `isCut`
//              says that the response had no room for the first of these lines.
//   follow     takes a timestamp, a function for new lines and an AbortSignal. It resolves when the stream of lines
//              closes, to whether the log was complete.
//
// A log is deleted with its container, so only a stream gets the last lines. Reading is the fallback for a lost stream.
//
// A pod's status lags behind its node, so a request for one run returns a later one if the node has removed that run, or
// if the API server is Kubernetes' own. Runs are therefore recognized by the times of their lines, and the number in a
// request is only a lower bound.

export const MAX_KEPT = 5000;
const BEGINNING = "1970-01-01T00:00:01Z";
const MISSING = "some lines may be missing here";
const NOT_LOADED = "earlier lines are not loaded";
const CONTROLS = /\x1b\[[0-9;?]*[A-Za-z]|\x1b\][^\x07]*\x07|[\x00-\x08\x0b-\x1f]/g;

export const stripControls = (text) => text.replace(CONTROLS, "");

/** A line with its timestamp, which is padded so that timestamps compare as strings. */
export function parseLine(line) {
  const [, seconds = "", fraction = "", text = line] = /^(\S{19})(?:\.(\d+))?Z ?(.*)$/s.exec(line) ?? [];
  return { stamp: `${seconds}.${fraction.padEnd(9, "0")}Z`, text: stripControls(text) };
}

const byTime = (a, b) => (a.stamp < b.stamp ? -1 : +(a.stamp > b.stamp) || (a.rank ?? 0) - (b.rank ?? 0));
const [CUT, BEFORE, AFTER] = [-2, -1, 1]; // the ranks of dividers among the lines with the same timestamp

/** The newest lines of several logs, in chronological order. A divider replaces those for which there is no room. */
export function merge(logs) {
  const lines = logs.flat().sort(byTime);
  if (lines.length <= MAX_KEPT) return lines;
  const kept = lines.slice(1 - MAX_KEPT);
  return [{ stamp: kept[0].stamp, text: NOT_LOADED, label: "", isDivider: true, rank: CUT }, ...kept];
}

/** What is known about the log of one container. Each of its `runs` is {first, last, count, number, isCut, isComplete}. */
class ContainerLog {
  runs = [];
  /** The sources that can still be read. */
  sources = [];
  /** The numbers of the runs that have ended without any output. */
  silent = new Set();
  /** The numbers of the sources that are followed, or need no more reading. */
  busy = new Set();
  streams = new Set();
  highest = -1;
  #dividers = new Map(); // a divider stays the same object, so that its row is not drawn again

  /** `lowest` is the number of the first run that is expected. A listed source can lower it. `follows` is the time of
   * the last line that was known before this container, if there was one. */
  constructor(lowest, follows) {
    Object.assign(this, { lowest, follows });
  }

  list(sources) {
    if (this.sources.length) this.listedAt = new Date().toISOString();
    this.sources = sources;
    this.source = sources.at(-1) ?? this.source;
    for (const { run = 0, isWaiting } of sources) {
      this.lowest = Math.min(this.lowest, run);
      if (!isWaiting) this.highest = Math.max(this.highest, run);
    }
  }

  /** Find or add the run that contains `lines`, which were requested as run `number`. */
  runOf(lines, number, isCut) {
    const overlaps = ({ first, last }) => number === undefined || (lines[0].stamp <= last && lines.at(-1).stamp >= first);
    let run = this.runs.find(overlaps) ?? (isCut && this.runs.find((other) => other.number === number));
    if (!run) this.runs.push((run = { first: lines[0].stamp, last: "", count: 0, number: 0, isCut }));
    run.number = Math.max(run.number, number ?? 0);
    this.runs.sort((a, b) => (a.first < b.first ? -1 : 1));
    for (const [index, later] of this.runs.slice(1).entries()) later.number = Math.max(later.number, this.runs[index].number + 1);
    return run;
  }

  /** The dividers between the runs, and the marks where lines can no longer be read. */
  dividers() {
    const { label = "", title, opening } = this.source;
    const previous = this.#dividers;
    this.#dividers = new Map();
    const add = (stamp, text, rank) => {
      const id = `${stamp} ${label} ${text}`;
      if (text) this.#dividers.set(id, previous.get(id) ?? { stamp, text, label, title, rank, isDivider: true });
    };
    const readable = Math.min(...[...this.sources, ...this.streams].map(({ run = 0 }) => run));
    let next = this.lowest;
    const lacksRuns = (end) => {
      while (this.silent.has(next)) next += 1;
      return next < Math.min(end, readable);
    };
    for (const { first, last, number, isCut, isComplete } of this.runs) {
      add(first, [opening?.(number), lacksRuns(number) && "the runs before it are missing", isCut && NOT_LOADED].filter(Boolean).join("; "), BEFORE);
      if (!isComplete && number < readable) add(last, MISSING, AFTER);
      next = number + 1;
    }
    if (lacksRuns(this.highest + 1)) add(this.runs.at(-1)?.last ?? this.follows ?? this.listedAt, this.runs.length ? "the log of a run is missing" : MISSING, AFTER);
    return [...this.#dividers.values()];
  }
}

export class LogBuffer {
  /** The errors of the last read. */
  errors = [];
  #kept = []; // the lines and marks without the dividers of runs, which are sorted only when they are needed
  #logs = new Map(); // by key
  #start = ""; // the first read gets only the end of each log, but a run that starts later is read from its beginning
  #closing = new AbortController();

  /** [{stamp, text, label, title, isDivider}] */
  get lines() {
    this.#kept = merge([this.#kept]);
    const cut = this.#kept[0]?.rank === CUT ? this.#kept[0].stamp : "";
    return merge([this.#kept, [...this.#logs.values()].flatMap((log) => log.dividers()).filter(({ stamp }) => stamp > cut)]);
  }

  /** Add the new lines of `sources`, and follow them. Calls must not overlap. */
  async read(sources) {
    const errors = [];
    for (const { key } of sources) if (!this.#logs.has(key)) this.#logs.set(key, new ContainerLog(this.#start ? 0 : Infinity, this.#kept.at(-1)?.stamp));
    for (const [key, log] of this.#logs) log.list(sources.filter((source) => source.key === key));
    await Promise.all(sources.map((source) => this.#readRun(this.#logs.get(source.key), source).catch((err) => errors.push(err))));
    this.errors = errors;
    if (sources.length) this.#start = BEGINNING;
  }

  /** Add a divider after the lines that are known now. */
  mark(label, text) {
    const stamp = this.lines.at(-1)?.stamp ?? new Date().toISOString();
    this.#kept.push({ stamp, text, label, rank: AFTER, isDivider: true });
  }

  close() {
    this.#closing.abort();
  }

  async #readRun(log, source) {
    const id = `${source.run} ${source.hasEnded}`;
    if (log.busy.has(id)) return;
    // An earlier request may have returned the next run, so the last read starts at the beginning again.
    const known = source.hasEnded ? null : log.runs.find(({ number }) => number === (source.run ?? 0));
    const { lines, isCut } = await source.read(known?.last ?? this.#start);
    const reader = { log, source, isCut };
    this.#add(reader, lines);
    if (source.hasEnded) {
      log.busy.add(id);
      this.#complete(reader);
    } else if (source.follow && !reader.run?.isComplete && !log.silent.has(source.run ?? 0)) {
      log.busy.add(id);
      this.#follow(log, source, (reader.run ?? known)?.last).finally(() => log.busy.delete(id));
    }
  }

  async #follow(log, source, after = BEGINNING) {
    const reader = { log, source, isCut: false };
    const add = (lines) => this.#add(reader, reader.run ? lines : lines.filter(({ stamp }) => stamp >= after));
    log.streams.add(source);
    if ((await source.follow(after, add, this.#closing.signal)) && (reader.run || after === BEGINNING)) this.#complete(reader);
    log.streams.delete(source);
  }

  #complete({ log, source, run }) {
    if (run) run.isComplete = true;
    else if (!source.isWaiting) log.silent.add(source.run ?? 0);
  }

  /** Add those of `lines` that no other reader has delivered. Several lines can have the same timestamp. */
  #add(reader, lines) {
    if (!lines.length) return;
    const { label = "", title } = reader.source;
    const run = (reader.run ??= this.#join(reader, lines));
    for (const { stamp, text } of lines) {
      reader.count = stamp === reader.stamp ? reader.count + 1 : 1;
      reader.stamp = stamp;
      // Every line of the reader that is ahead is new, even if the clock was set back.
      if (run.leader !== reader && (stamp < run.last || (stamp === run.last && reader.count <= run.count))) continue;
      Object.assign(run, { leader: reader, last: stamp, count: reader.count, isComplete: false });
      this.#kept.push({ stamp, text, label, title, run });
    }
    if (this.#kept.length > 2 * MAX_KEPT) this.#kept = merge([this.#kept]);
  }

  /** Return the run of a reader's first lines. If they cannot be aligned with the run's known lines, they replace them. */
  #join({ log, source, isCut }, lines) {
    const run = log.runOf(lines, source.run, isCut);
    if (run.last && ((isCut && lines[0].stamp >= run.last) || (run.isCut && run.first === run.last))) {
      this.#kept = this.#kept.filter((line) => line.run !== run);
      Object.assign(run, { first: lines[0].stamp, last: "", isCut: true, leader: null });
    }
    return run;
  }
}
