// What the API server reports about the host that it shares with the browser (../host.py).

import { getJson, hasEngineAccess } from "./session.js";

const POLL_MS = 3000;

export class Host {
  /** {forwardedPorts, hostnames}, as urls.js needs it; null until it is known. */
  network = null;
  /** The Docker containers; null if this session may not see them. */
  containers = null;
  /** Why the containers cannot be listed at the moment. */
  error = "";
  #isClosed = false;
  #previous = "";

  constructor(changed) {
    this.changed = changed;
    this.#poll();
  }

  close() {
    this.#isClosed = true;
  }

  async #poll() {
    if (this.#isClosed) return;
    await this.refresh();
    setTimeout(() => this.#poll(), POLL_MS);
  }

  async refresh() {
    if (!document.hidden || !this.network) await this.#fetch().catch(() => {}); // the lists report a lost connection
    const current = JSON.stringify([this.network, this.containers, this.error]);
    if (current !== this.#previous) this.changed();
    this.#previous = current;
  }

  async #fetch() {
    this.network = await getJson("/ui/host/network");
    if (!hasEngineAccess()) return;
    try {
      [this.containers, this.error] = [(await getJson("/ui/host/containers")).items, ""];
    } catch (err) {
      this.error = err.message;
    }
  }
}
