// Asks the server whether objects are ready or failing (../verdicts.py). The browser has no rules of its own for that.

import { ApiError, NetworkError, getJson } from "./session.js";
import { moment } from "./timetravel.js";

const BATCH_CHARACTERS = 200_000;
const TIMEOUT_MS = 10_000;
const RECHECK_MS = 4000;
const SETTLED = ["ready", "completed", "stopped", ""]; // other states can end merely because time passes
const UNKNOWN = { health: "unknown", isProblem: false, reason: "", message: "the server has not judged it yet" };

/** The server's verdicts on a set of objects. A verdict is {health, isProblem, reason, message}. */
export class Verdicts {
  #known = new Map(); // {verdict, fingerprint, at} by the object's uid
  #isFollowing = false;

  has({ metadata }) {
    return this.#known.has(metadata.uid);
  }

  of = ({ metadata }) => this.#known.get(metadata.uid)?.verdict ?? UNKNOWN;

  /** Fetch the verdicts that are missing or outdated, and return whether any were fetched. Each subject is an `object`
   * with the facts that ../verdicts.py lists. If the server does not respond, the previous verdicts remain. */
  async update(subjects) {
    const uids = new Set(subjects.map(({ object }) => object.metadata.uid));
    for (const uid of this.#known.keys()) if (!uids.has(uid)) this.#known.delete(uid);
    const at = moment()?.at;
    const outdated = subjects.filter((subject) => this.#isOutdated(subject, at));
    try {
      for (const batch of batches(outdated)) await this.#fetch(batch, at);
    } catch (err) {
      if (err instanceof ApiError || err instanceof NetworkError || err instanceof DOMException) return false;
      throw err;
    }
    return outdated.length > 0;
  }

  /** Run `update` in the background, unless it is already running, and call `changed` if there are new verdicts. */
  async follow(subjects, changed) {
    if (this.#isFollowing) return;
    this.#isFollowing = true;
    const hasChanged = await this.update(subjects).finally(() => (this.#isFollowing = false));
    if (hasChanged) changed();
  }

  #isOutdated(subject, at) {
    const known = this.#known.get(subject.object.metadata.uid);
    if (known?.fingerprint !== fingerprintOf(subject, at)) return true;
    return !at && !document.hidden && !SETTLED.includes(known.verdict.health) && Date.now() - known.at > RECHECK_MS;
  }

  async #fetch(subjects, at) {
    const body = JSON.stringify({ time: at && at / 1000, subjects }, omitFieldOwners);
    const { verdicts } = await getJson("/ui/verdicts", { method: "POST", isReadOnly: true, body, signal: AbortSignal.timeout(TIMEOUT_MS) });
    for (const [index, subject] of subjects.entries()) {
      this.#known.set(subject.object.metadata.uid, { verdict: verdicts[index], fingerprint: fingerprintOf(subject, at), at: Date.now() });
    }
  }
}

const fingerprintOf = ({ object, ...facts }, at) => JSON.stringify([object.metadata.resourceVersion, facts, at]);
const omitFieldOwners = (key, value) => (key === "fieldsV1" ? undefined : value); // they are half of a typical object

/** Split subjects into groups that stay far below the server's limit for the size of a request. */
function* batches(subjects) {
  let batch = [];
  let size = 0;
  for (const subject of subjects) {
    batch.push(subject);
    size += JSON.stringify(subject).length;
    if (size < BATCH_CHARACTERS) continue;
    yield batch;
    batch = [];
    size = 0;
  }
  if (batch.length) yield batch;
}
