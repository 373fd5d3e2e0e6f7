// The resource usage of nodes and pods, polled from the cluster's metrics API. The last minutes are kept for charts.

import { parseQuantity } from "./quantities.js";
import { getJson } from "./session.js";

const API = "/apis/metrics.k8s.io/v1beta1/";
const EVERY_MS = 10_000;
const MAX_KEPT = 90;

/** `nodes` (by name) and `pods` (by "namespace/name") have samples {at, cpu, memory}, the oldest first. */
export class Usage {
  nodes = new Map();
  pods = new Map();

  /** `namespace()` returns the selected namespace, whose pods are measured if the user may not see all pods. */
  constructor(changed, namespace) {
    Object.assign(this, { changed, namespace });
    this.#poll();
    setInterval(() => document.hidden || this.#poll(), EVERY_MS);
  }

  async #poll() {
    const inNamespace = (err) => (err.code === 403 && this.namespace() ? getJson(`${API}namespaces/${encodeURIComponent(this.namespace())}/pods`) : null);
    const results = await Promise.allSettled([getJson(`${API}nodes`), getJson(`${API}pods`).catch(inNamespace)]);
    const [nodes, pods] = results.map((result) => result.value?.items ?? []); // a user may see only one of them, or none
    keep(this.nodes, nodes, (node) => node.metadata.name, (node) => [node.usage]);
    const key = ({ metadata }) => `${metadata.namespace}/${metadata.name}`;
    keep(this.pods, pods, key, (pod) => pod.containers.map((container) => container.usage));
    this.changed();
  }
}

function keep(samples, items, keyOf, usagesOf) {
  const now = Date.now();
  const seen = new Set();
  for (const item of items) {
    const total = (name) => usagesOf(item).reduce((sum, usage) => sum + parseQuantity(usage[name]), 0);
    const key = keyOf(item);
    seen.add(key);
    samples.set(key, [...(samples.get(key) ?? []), { at: now, cpu: total("cpu"), memory: total("memory") }].slice(-MAX_KEPT));
  }
  for (const key of samples.keys()) if (!seen.has(key)) samples.delete(key);
}
