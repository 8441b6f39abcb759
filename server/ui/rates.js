// Rates and latencies out of counters that only grow: what happened between the oldest and the newest look that are
// kept. A member that has started again begins again.

/** Looks that a rate is made of, and those that a latency is made of. */
const RATE_LOOKS = 5;
const LATENCY_LOOKS = 20;
/** Points of the drawings. */
const POINTS_MAX = 100;

export class Rates {
  #members = new Map();
  #stages = [];
  points = [];

  add(cluster) {
    for (const { id, report } of cluster.members) {
      if (!report) {
        this.#members.delete(id);
        continue;
      }
      let looks = this.#members.get(id) ?? [];
      if (looks.at(-1)?.at > report.at) looks = [];
      if (looks.at(-1)?.at !== report.at) looks.push(report);
      this.#members.set(id, looks.slice(-RATE_LOOKS));
    }
    if (this.#stages.at(-1)?.some((stage, at) => stage.counts.at(-1) > (cluster.stages[at]?.counts.at(-1) ?? 0))) {
      this.#stages = [];
    }
    this.#stages = [...this.#stages, cluster.stages].slice(-LATENCY_LOOKS);
    const reads = this.total("reads");
    if (reads !== null) {
      const writes = this.writes(cluster);
      this.points = [...this.points, { reads, writes }].slice(-POINTS_MAX);
    }
  }

  /** What a member counts a second, by the name of the count; null before it is known. */
  of(id, name) {
    const looks = this.#members.get(id) ?? [];
    if (looks.length < 2) return null;
    const [first, last] = [looks[0], looks.at(-1)];
    return (1000 * (last[name] - first[name])) / (last.at - first.at);
  }

  /** All members together. */
  total(name) {
    const rates = [...this.#members.keys()].map((id) => this.of(id, name)).filter((rate) => rate !== null);
    return rates.length ? rates.reduce((sum, rate) => sum + rate, 0) : null;
  }

  /** Every member applies every write, so the one that leads, or else this one, counts them all. */
  writes(cluster) {
    return this.of(cluster.leader, "writes") ?? this.of(cluster.member, "writes");
  }

  /** The stages with the durations that half and all but one of a hundred stayed below; null without any. */
  latencies() {
    const [first, last] = [this.#stages[0], this.#stages.at(-1) ?? []];
    return last.map(({ name, bounds, counts }) => {
      const before = this.#stages.length > 1 ? first.find((stage) => stage.name === name)?.counts : null;
      const now = counts.map((count, at) => count - (before?.[at] ?? (this.#stages.length > 1 ? 0 : count)));
      return { name, half: quantile(0.5, bounds, now), most: quantile(0.99, bounds, now) };
    });
  }
}

/** As Prometheus' histogram_quantile: evenly spread within a bucket. */
export function quantile(part, bounds, counts) {
  const total = counts.at(-1) ?? 0;
  if (total === 0) return null;
  const at = counts.findIndex((count) => count >= part * total);
  if (bounds[at] === null) return bounds[at - 1] ?? null;
  const [low, below] = at === 0 ? [0, 0] : [bounds[at - 1], counts[at - 1]];
  return low + ((bounds[at] - low) * (part * total - below)) / (counts[at] - below);
}
