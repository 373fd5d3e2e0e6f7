// Small line charts of resource usage, with lines for the request and the limit.

import { el, svg } from "./dom.js";

const [WIDTH, HEIGHT] = [440, 74];

/**
 * A chart of `samples` ({at, [name]}), the oldest first. `marks` are [value, label] of horizontal lines; those of 0 are
 * omitted, and the highest sets the scale. `format` formats a value.
 */
export function chart(title, samples, name, marks, format) {
  if (samples.length === 1) samples = [{ ...samples[0], at: samples[0].at - 1 }, samples[0]]; // a line, not a point
  const lines = marks.filter(([value]) => value > 0);
  const values = samples.map((sample) => sample[name]);
  const now = values.at(-1) ?? 0;
  const top = Math.max(...values, ...lines.map(([value]) => value), 1e-9) * 1.1;
  const y = (value) => HEIGHT - (value / top) * HEIGHT;
  const [first, last] = [samples[0]?.at ?? 0, samples.at(-1)?.at ?? 1];
  const x = (at) => (last === first ? WIDTH : ((at - first) / (last - first)) * WIDTH);
  const points = samples.map((sample) => `${x(sample.at).toFixed(1)},${y(sample[name]).toFixed(1)}`);
  const labels = [`${format(now)} now`, ...lines.map(([value, label]) => `${format(value)} ${label}`)];
  return el(
    "figure",
    { class: "chart" },
    el("figcaption", {}, el("b", {}, title), ` ${labels.join(", ")}`),
    svg(
      "svg",
      { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
      svg("path", { class: "area", d: `M${points.join(" L")} V${HEIGHT} H0z` }),
      svg("polyline", { points: points.join(" ") }),
      lines.map(([value]) => svg("path", { class: "mark", d: `M0 ${y(value)}H${WIDTH}` })),
    ),
  );
}
