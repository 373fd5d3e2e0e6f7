// Kubernetes' quantities as numbers, and human-readable formats for numbers. This module does no I/O.

const UNITS = { n: 1e-9, u: 1e-6, m: 1e-3, "": 1, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15, E: 1e18 };
const BINARY = { Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40, Pi: 2 ** 50, Ei: 2 ** 60 };

/** "250m" is 0.25 and "1Gi" 1073741824. A missing quantity is 0. */
export function parseQuantity(quantity) {
  const [, digits, unit] = /^([-+.\d]+(?:[eE][-+]?\d+)?)([A-Za-z]*)$/.exec(String(quantity ?? "0")) ?? [null, "0", ""];
  return Number(digits) * (BINARY[unit] ?? UNITS[unit] ?? 1);
}

/** Format a number of CPUs, such as "0.25" or "12". */
export function formatCpu(count) {
  if (count === 0) return "0";
  return count < 0.01 ? "under 0.01" : String(Number(count.toPrecision(count < 1 ? 2 : 3)));
}

/** Format a size, such as "12 MiB". */
export function formatBytes(bytes) {
  const names = ["bytes", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let step = 0;
  while (bytes >= 1024 && step < names.length - 1) {
    bytes /= 1024;
    step += 1;
  }
  return `${Number(bytes.toPrecision(bytes < 10 ? 2 : 3))} ${names[step]}`;
}

/** Format a duration, such as "8 s", "5 min", "3 h" or "12 days". */
export function formatDuration(ms) {
  const s = Math.max(0, Math.round(ms / 1000));
  if (s < 90) return `${s} s`;
  if (s < 5400) return `${Math.round(s / 60)} min`;
  if (s < 129600) return `${Math.round(s / 3600)} h`;
  return `${Math.round(s / 86400)} days`;
}

/** Format a count with its noun, such as "one pod" or "3 pods". */
export function count(number, noun, plural = `${noun}s`) {
  return number === 1 ? `one ${noun}` : `${number} ${plural}`;
}

/** Join texts as "a", "a and b" or "a, b and c". */
export function joinList(texts) {
  return texts.length < 2 ? (texts[0] ?? "") : `${texts.slice(0, -1).join(", ")} and ${texts.at(-1)}`;
}

/** The effective requests of a pod: {cpu, memory}. */
export function podRequests(pod) {
  const total = { cpu: 0, memory: 0 };
  const of = (container, name) => parseQuantity(container.resources?.requests?.[name]);
  const { containers = [], initContainers = [] } = pod.spec;
  const sidecars = initContainers.filter((container) => container.restartPolicy === "Always");
  for (const name of ["cpu", "memory"]) {
    const running = [...containers, ...sidecars].reduce((sum, container) => sum + of(container, name), 0);
    const first = Math.max(0, ...initContainers.map((container) => of(container, name)));
    const own = pod.spec.resources?.requests?.[name];
    total[name] = (own ? parseQuantity(own) : Math.max(running, first)) + parseQuantity(pod.spec.overhead?.[name]);
  }
  return total;
}
