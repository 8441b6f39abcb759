// Plots series over the last hour. The lines differ in their dashes as well as in their colour.

import { el, svg } from "./dom.js";

/** The spans of the time axis in seconds. Members that have just started get a shorter one. */
const SPANS = [120, 600, 1800, 3600];
const HEIGHT = 100;

/** Creates a plot. Each series has a `name` and `values`, which are `period` seconds apart and begin with the newest. */
export function plot(title, series, period, format) {
  const peak = Math.max(0, ...series.flatMap(({ values }) => values));
  const span = SPANS.find((span) => span >= series[0].values.length * period) ?? SPANS.at(-1);
  const line = ({ values }, index) => {
    // Each value covers its whole period, so that a single value is visible too.
    const points = values.flatMap((value, age) => {
      const y = (HEIGHT - (peak && value / peak) * HEIGHT).toFixed(1);
      return [age, age + 1].map((edge) => `${Math.max(0, span - edge * period)},${y}`);
    });
    return svg("polyline", { class: `series-${index}`, points: points.join(" ") });
  };
  const key = ({ name, values }, index) => el("li", {},
    svg("svg", { viewBox: "0 0 20 4", "aria-hidden": "true" }, svg("polyline", { class: `series-${index}`, points: "0,2 20,2" })),
    `${name} ${format(values[0] ?? 0)}`);
  const label = `${title} in the last ${span / 60} minutes, with a peak of ${format(peak)}`;
  return el("figure", { class: "figure plot" },
    el("figcaption", {}, el("strong", {}, title), el("span", { class: "note" }, `peak ${format(peak)}`)),
    svg("svg", { viewBox: `0 0 ${span} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": label }, series.map(line)),
    el("div", { class: "axis note", "aria-hidden": "true" }, [`${span / 60} min ago`, `${span / 120} min`, "now"].map((text) => el("span", {}, text))),
    el("ul", { class: "note" }, series.map(key)));
}
