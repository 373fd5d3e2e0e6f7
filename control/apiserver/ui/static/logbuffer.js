// Merges the logs of several containers, and keeps their lines after the containers are gone. This module does no I/O.
//
// A source is one run of a container: {key, run, label, title, opening, isWaiting, hasEnded, read, follow}.
//
//   key        the same for all runs of a container
//   opening    the text of the divider before the first line of this run, if there should be one
//   isWaiting  the run has not started, so it has no lines to lose
//   hasEnded   the run has ended, so it is read only once more
//   read       takes a timestamp, and returns the lines since that second: [{stamp, text}]
//   follow     takes a timestamp, a function for new lines and an AbortSignal. It resolves when the stream of lines
//              closes, to whether the log was complete.
//
// A log is deleted with its container, so only a stream gets the last lines. Reading is the fallback for a lost stream.

export const MAX_KEPT = 5000;
const BEGINNING = "1970-01-01T00:00:01Z";
const MISSING = "some lines may be missing here";
const CONTROLS = /\x1b\[[0-9;?]*[A-Za-z]|\x1b\][^\x07]*\x07|[\x00-\x08\x0b-\x1f]/g;

export const stripControls = (text) => text.replace(CONTROLS, "");

/** A line with its timestamp, which is padded so that timestamps compare as strings. */
export function parseLine(line) {
  const [, seconds = "", fraction = "", text = line] = /^(\S{19})(?:\.(\d+))?Z ?(.*)$/s.exec(line) ?? [];
  return { stamp: `${seconds}.${fraction.padEnd(9, "0")}Z`, text: stripControls(text) };
}

/** The newest lines of several logs, in chronological order. */
export const merge = (logs) => logs.flat().sort((a, b) => (a.stamp < b.stamp ? -1 : +(a.stamp > b.stamp) || !a.isOpening - !b.isOpening)).slice(-MAX_KEPT);

export class LogBuffer {
  /** [{stamp, text, label, title, isDivider}] */
  lines = [];
  /** The errors of the last read. */
  errors = [];
  #runs = new Map(); // {source, stamp, divider, followsGap, isFollowed, isComplete, isFinished} by key and number of the run
  #readers = new Map(); // by key and timestamp, the read or stream that delivered those lines first
  #start = ""; // the first read gets only the end of each log, but a run that starts later is read from its beginning
  #closing = new AbortController();

  /** Add the new lines of `sources`, and follow them. Calls must not overlap. */
  async read(sources) {
    const errors = [];
    const ids = new Set(sources.map(idOf));
    await Promise.all(sources.map((source) => this.#readRun(source).catch((err) => errors.push(err))));
    for (const [id, run] of this.#runs) if (!ids.has(id) && !run.isFollowed) this.#forget(run);
    this.errors = errors;
    if (sources.length) this.#start = BEGINNING;
  }

  close() {
    this.#closing.abort();
  }

  async #readRun(source) {
    const run = this.#runOf(source);
    if (run.isFinished || (run.isFollowed && !source.hasEnded)) return;
    // A request that raced with a restart has returned the next run, so the last read must not rely on `run.stamp`.
    this.#add(run, await source.read((!source.hasEnded && run.stamp) || this.#start), {});
    if (source.hasEnded) run.isFinished = true;
    else if (!run.isComplete && source.follow) this.#follow(run);
  }

  #runOf(source) {
    const earlier = [...this.#runs.values()].filter((run) => run.source.key === source.key);
    const run = this.#runs.get(idOf(source)) ?? { stamp: "" };
    const newest = earlier.at(-1);
    const hasSkippedRuns = !run.source && newest && source.run > newest.source.run + 1;
    this.#runs.set(idOf(source), Object.assign(run, { source }));
    if (hasSkippedRuns) run.followsGap = true;
    return run;
  }

  async #follow(run) {
    const stream = {};
    run.isFollowed = true;
    run.isComplete = await run.source.follow(run.stamp, (lines) => this.#add(run, lines, stream), this.#closing.signal);
    run.isFollowed = false;
  }

  /** Add those of `lines` that no other reader has delivered. Several lines can have the same timestamp. */
  #add(run, lines, reader) {
    if (!lines.length) return;
    const { key, label = "", title, opening } = run.source;
    const fresh = lines.filter(({ stamp }) => {
      const id = `${key} ${stamp}`;
      if (!this.#readers.has(id)) this.#readers.set(id, reader);
      return this.#readers.get(id) === reader;
    });
    if (fresh.length) run.isComplete = false;
    const added = fresh.map((line) => ({ ...line, label, title }));
    if (opening && (!run.divider || lines[0].stamp < run.divider.stamp)) {
      this.lines = this.lines.filter((line) => line !== run.divider);
      const text = run.followsGap ? `${opening}; the runs before it are missing` : opening;
      run.divider = { stamp: lines[0].stamp, text, label, title, isDivider: true, isOpening: true };
      added.push(run.divider);
    }
    run.stamp = merge([lines, [{ stamp: run.stamp }]]).at(-1).stamp;
    if (added.length) this.lines = merge([this.lines, added]);
    for (const id of this.#readers.keys()) {
      if (this.#readers.size <= 2 * MAX_KEPT) break;
      this.#readers.delete(id);
    }
  }

  /** Forget a run whose log is no longer available, and mark the place if its end was not read. */
  #forget({ source, stamp, isComplete, isFinished }) {
    this.#runs.delete(idOf(source));
    if (isComplete || isFinished || source.isWaiting) return;
    const { label = "", title } = source;
    const mark = { stamp: stamp || new Date().toISOString(), text: MISSING, label, title, isDivider: true };
    this.lines = merge([this.lines, [mark]]);
  }
}

const idOf = ({ key, run = 0 }) => `${key} ${run}`;
