// The resource usage of nodes and pods, polled from the cluster's metrics API. The last minutes are kept for charts.

import { number } from "./quantities.js";
import { read } from "./session.js";

const API = "/apis/metrics.k8s.io/v1beta1/";
const EVERY_MS = 10_000;
const KEPT = 90;

/** `nodes` (by name) and `pods` (by "namespace/name") have samples {at, cpu, memory}, the oldest first. */
export class Usage {
  nodes = new Map();
  pods = new Map();

  constructor(changed) {
    this.changed = changed;
    this.#ask();
    setInterval(() => document.hidden || this.#ask(), EVERY_MS);
  }

  async #ask() {
    const answers = await Promise.allSettled([read(`${API}nodes`), read(`${API}pods`)]);
    const [nodes, pods] = answers.map((each) => each.value?.items ?? []); // a user may see only one of them, or none
    keep(this.nodes, nodes, (each) => each.metadata.name, (each) => [each.usage]);
    const key = ({ metadata }) => `${metadata.namespace}/${metadata.name}`;
    keep(this.pods, pods, key, (each) => each.containers.map((container) => container.usage));
    this.changed();
  }
}

function keep(samples, items, keyOf, usagesOf) {
  const now = Date.now();
  const seen = new Set();
  for (const item of items) {
    const total = (name) => usagesOf(item).reduce((sum, usage) => sum + number(usage[name]), 0);
    const key = keyOf(item);
    seen.add(key);
    samples.set(key, [...(samples.get(key) ?? []), { at: now, cpu: total("cpu"), memory: total("memory") }].slice(-KEPT));
  }
  for (const key of samples.keys()) if (!seen.has(key)) samples.delete(key);
}
