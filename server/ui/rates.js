// Computes rates and latencies from monotonic counters, as the difference between the oldest and the newest retained
// sample. A member's samples are discarded when it restarts.

/** The numbers of samples retained for rates and for latencies. */
const RATE_SAMPLES = 5;
const LATENCY_SAMPLES = 20;
/** The maximum number of points in a chart. */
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
      let samples = this.#members.get(id) ?? [];
      if (samples.at(-1)?.at > report.at) samples = [];
      if (samples.at(-1)?.at !== report.at) samples.push(report);
      this.#members.set(id, samples.slice(-RATE_SAMPLES));
    }
    if (this.#stages.at(-1)?.some((stage, at) => stage.counts.at(-1) > (cluster.stages[at]?.counts.at(-1) ?? 0))) {
      this.#stages = [];
    }
    this.#stages = [...this.#stages, cluster.stages].slice(-LATENCY_SAMPLES);
    const reads = this.total("reads");
    if (reads !== null) {
      const writes = this.writes(cluster);
      this.points = [...this.points, { reads, writes }].slice(-POINTS_MAX);
    }
  }

  /** The rate per second of a member's counter; null until there are two samples. */
  of(id, name) {
    const samples = this.#members.get(id) ?? [];
    if (samples.length < 2) return null;
    const [first, last] = [samples[0], samples.at(-1)];
    return (1000 * (last[name] - first[name])) / (last.at - first.at);
  }

  /** The sum of a rate over all members. */
  total(name) {
    const rates = [...this.#members.keys()].map((id) => this.of(id, name)).filter((rate) => rate !== null);
    return rates.length ? rates.reduce((sum, rate) => sum + rate, 0) : null;
  }

  /** Every member applies every write, so this is the leader's rate, or else this member's. */
  writes(cluster) {
    return this.of(cluster.leader, "writes") ?? this.of(cluster.member, "writes");
  }

  /** The median and p99 latency of each stage; both are null for a stage without requests. */
  latencies() {
    const [first, last] = [this.#stages[0], this.#stages.at(-1) ?? []];
    return last.map(({ name, bounds, counts }) => {
      const before = this.#stages.length > 1 ? first.find((stage) => stage.name === name)?.counts : null;
      const now = counts.map((count, at) => count - (before?.[at] ?? (this.#stages.length > 1 ? 0 : count)));
      return { name, median: quantile(0.5, bounds, now), p99: quantile(0.99, bounds, now) };
    });
  }
}

/** Like Prometheus' histogram_quantile: interpolates linearly within a bucket. */
export function quantile(part, bounds, counts) {
  const total = counts.at(-1) ?? 0;
  if (total === 0) return null;
  const at = counts.findIndex((count) => count >= part * total);
  if (bounds[at] === null) return bounds[at - 1] ?? null;
  const [low, below] = at === 0 ? [0, 0] : [bounds[at - 1], counts[at - 1]];
  return low + ((bounds[at] - low) * (part * total - below)) / (counts[at] - below);
}
