// Merges the logs of several containers, and keeps their lines after the containers are gone. This module does no I/O.
//
// A source is one run of a container: {key, run, label, title, opening, isFinal, read(after)}.
//
//   key       the same for all runs of a container; the buffer remembers the newest timestamp of each key
//   opening   the text of the divider before the first line of this run, if there should be one
//   isFinal   the run has ended, so it is read only once
//   read      returns the lines after a timestamp: [{stamp, text}]

export const MAX_KEPT = 5000;
const MAX_CURSORS = 500;
const CONTROLS = /\x1b\[[0-9;?]*[A-Za-z]|\x1b\][^\x07]*\x07|[\x00-\x08\x0b-\x1f]/g;

export const stripControls = (text) => text.replace(CONTROLS, "");

/** A line with its timestamp, which is padded so that timestamps compare as strings. */
export function parseLine(line) {
  const [, seconds = "", fraction = "", text = line] = /^(\S{19})(?:\.(\d+))?Z ?(.*)$/s.exec(line) ?? [];
  return { stamp: `${seconds}.${fraction.padEnd(9, "0")}Z`, text: stripControls(text) };
}

/** The newest lines of several logs, in chronological order. */
export const merge = (logs) => logs.flat().sort((a, b) => (a.stamp < b.stamp ? -1 : +(a.stamp > b.stamp))).slice(-MAX_KEPT);

export class LogBuffer {
  /** [{stamp, text, label, title, isDivider}] */
  lines = [];
  /** The errors of the last read. */
  errors = [];
  #cursors = new Map(); // {stamp, run, finishedRun} by key, the least recently read first

  /** Add the new lines of `sources`, in which the runs of a container are in order. Calls must not overlap. */
  async read(sources) {
    const errors = [];
    const readRuns = async (key) => {
      for (const source of sources.filter((source) => source.key === key)) await this.#readRun(source).catch((err) => errors.push(err));
    };
    await Promise.all([...new Set(sources.map(({ key }) => key))].map(readRuns));
    this.errors = errors;
  }

  async #readRun({ key, run = 0, label = "", title, opening, isFinal, read }) {
    const cursor = this.#cursor(key);
    if (run <= cursor.finishedRun) return;
    const fresh = (await read(cursor.stamp)).filter(({ stamp }) => stamp > cursor.stamp);
    if (isFinal) cursor.finishedRun = run;
    if (!fresh.length) return;
    if (opening && cursor.run !== run) fresh.unshift({ stamp: fresh[0].stamp, text: opening, isDivider: true });
    Object.assign(cursor, { run, stamp: merge([fresh]).at(-1).stamp });
    this.lines = merge([this.lines, fresh.map((line) => ({ ...line, label, title }))]);
  }

  #cursor(key) {
    const cursor = this.#cursors.get(key) ?? { stamp: "", run: -1, finishedRun: -1 };
    this.#cursors.delete(key);
    this.#cursors.set(key, cursor);
    if (this.#cursors.size > MAX_CURSORS) this.#cursors.delete(this.#cursors.keys().next().value);
    return cursor;
  }
}
