// Feeds a LogBuffer from a simulated container that prints, crashes, restarts and is removed, while its status lags and
// connections are lost. The arguments are the URL of logbuffer.js and the number of histories.

import assert from "node:assert/strict";

const { LogBuffer } = await import(process.argv[2]);
const settle = () => new Promise(setImmediate);

async function simulate(seed) {
  let state = seed * 7919;
  const random = (bound) => Math.floor(((state = (state * 48271) % 2147483647) / 2147483647) * bound);
  const isPod = seed % 2 === 0;
  const isCalm = seed % 3 === 0; // the status is always current, and no connection is lost
  const buffer = new LogBuffer();
  const runs = [[]];
  const streams = new Set();
  let [time, count, isRunning, isRemoved, isOffline] = [0, 0, true, false, false];
  let status = { run: 0, isRunning };

  // A node returns the last run that has ended as the previous one, which is the current run while that waits.
  const logOf = (previous) => (isPod ? runs.at(previous && isRunning ? -2 : -1) : runs.flat());
  const since = (lines, after) => lines.filter(({ stamp }) => stamp.slice(0, -1) >= after.slice(0, -1));
  const endStreams = (isComplete) => {
    for (const { resolve } of streams) resolve(isComplete);
    streams.clear();
  };
  const source = (run, hasEnded) => ({
    key: "app",
    run,
    hasEnded,
    opening: (number) => `run ${number}`,
    async read(after) {
      if (isRemoved || isOffline) throw new Error("no log");
      return { lines: since(logOf(hasEnded), after), isCut: false };
    },
    follow: (after, add) =>
      new Promise((resolve) => {
        for (const line of since(logOf(false), after)) add([line]);
        if (isPod && !isRunning) resolve(true);
        else streams.add({ add, resolve });
      }),
  });
  const print = () => {
    if (!runs.at(-1).length || random(2)) time += 1; // otherwise it has the timestamp of the previous line
    const line = { stamp: `2${String(time).padStart(5, "0")}`, text: `line ${count++}` };
    runs.at(-1).push(line);
    for (const { add } of streams) add([line]);
  };
  const restartOrCrash = () => {
    isRunning = !isRunning;
    if (!isRunning) return isPod && endStreams(true);
    runs.push([]);
    print();
  };
  const publish = () => (status = { run: runs.length - 1, isRunning });
  const read = async () => {
    const previous = status.run && status.isRunning ? [source(status.run - 1, true)] : [];
    await buffer.read(isPod ? [...previous, source(status.run, false)] : [source(undefined, false)]);
    await settle();
  };
  const toggleNetwork = () => {
    isOffline = !isOffline && !isCalm;
    if (isOffline) endStreams(false);
  };

  print();
  await read();
  const steps = [() => isRunning && print(), restartOrCrash, publish, read, read, toggleNetwork];
  for (let step = 0; step < 40; step += 1) {
    await steps[random(steps.length)]();
    if (isCalm) await read(publish());
  }
  await read(publish());
  isRemoved = true;
  endStreams(true);
  await settle();
  await buffer.read([]);

  const texts = buffer.lines.map(({ text }) => text);
  const context = `seed ${seed}: ${texts.join(", ")}`;
  let [expected, isMarked] = [0, false];
  for (const [index, text] of [...texts, `line ${count}`].entries()) {
    isMarked ||= text.includes("missing");
    if (!text.startsWith("line")) continue;
    const number = Number(text.slice(5));
    // If a whole run is lost while the status lags, the next run takes its number, so only a later status reveals the loss.
    const lacksWholeRun = isPod && runs.some(([first]) => first.text === `line ${expected}`);
    isMarked ||= lacksWholeRun && texts.slice(index).some((later) => later.includes("missing"));
    assert(number === expected || (number > expected && isMarked), `${text} is out of place in ${context}`);
    [expected, isMarked] = [number + 1, false];
  }
  const shownRuns = runs.filter((lines) => texts.includes(lines[0].text));
  assert.equal(texts.filter((text) => text.startsWith("run")).length, isPod ? shownRuns.length : 1, context);
  assert(!isCalm || !context.includes("missing"), context);
}

for (let seed = 1; seed <= Number(process.argv[3]); seed += 1) await simulate(seed);
