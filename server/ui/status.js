// The page about the cluster. It is drawn anew from each answer and patched into place, so that focus, selection and
// what a screen reader has read stay.

import { backups, certificates, committed, name, own, problems, writtenAt } from "./advice.js";
import { get } from "./api.js";
import { count, duration, el, patch, plural, rate, size, svg, table } from "./dom.js";
import { Rates } from "./rates.js";

/** Milliseconds between two looks at the cluster. */
const INTERVAL = 3000;

const STAGES = {
  queue: "waits for its turn",
  raft: "is agreed on by the members",
  network: "round trip to another member",
  fsync: "the log becomes durable",
  apply: "takes effect",
  read: "keys are read",
  send: "the answer is sent",
  commit: "the database is written, in the background",
};

export class StatusPage {
  #root;
  #onRefused;
  #timer = null;
  #rates = new Rates();
  /** The last answer. */
  cluster = null;

  constructor(root, onRefused) {
    this.#root = root;
    this.#onRefused = onRefused;
  }

  start() {
    this.stop();
    const look = async () => {
      const turn = this.#timer;
      try {
        const { cluster } = await get("/ui/api/status");
        if (turn !== this.#timer) return;
        this.cluster = cluster;
        this.#rates.add(cluster);
        this.#draw(render(cluster, this.#rates));
      } catch (error) {
        if (turn !== this.#timer) return;
        if (error.login) return this.#onRefused(error);
        this.#draw(silence(error, this.cluster));
      }
      this.#timer = setTimeout(look, INTERVAL);
    };
    this.#timer = setTimeout(look, 0);
  }

  stop() {
    clearTimeout(this.#timer);
    this.#timer = null;
  }

  #draw(page) {
    patch(this.#root, el("div", {}, page));
    this.#root.setAttribute("aria-busy", "false");
  }
}

/** A link to the page of a member; nothing if its address is none. */
function page(member) {
  const url = member.clientURLs.find((url) => /^https?:\/\//.test(url));
  return url && `${url.replace(/\/$/, "")}/ui`;
}

function silence(error, cluster) {
  const others = (cluster?.members ?? []).filter((member) => member.id !== cluster.member && page(member));
  return [
    el("h1", {}, "Status"),
    el("div", { class: "verdict alarm", role: "alert" }, el("strong", {}, error.message), " The page asks again by itself."),
    others.length > 0 && el("section", {},
      el("h2", {}, "Ask another member"),
      el("ul", { class: "links" }, others.map((member) => el("li", {}, el("a", { href: page(member) }, name(member)))))),
  ];
}

function render(cluster, rates) {
  const found = problems(cluster, Date.now() / 1000);
  return [
    el("h1", {}, "Status"),
    verdict(cluster, found),
    advice(found),
    figures(cluster, rates),
    el("section", { class: "wide" }, members(cluster, rates)),
    el("div", { class: "columns" },
      el("section", {}, latencies(rates)),
      el("section", {}, el("h2", {}, "Backups"), backupState(cluster), certificateState(cluster))),
  ];
}

function verdict(cluster, found) {
  const alarm = found.some((problem) => problem.alarm);
  const up = cluster.members.filter((member) => member.up).length;
  const all = plural(cluster.members.length, "member");
  const [kind, word, text] = alarm
    ? ["alarm", "Alarm", `${up} of ${all} answer.`]
    : found.length
      ? ["warning", up < cluster.members.length ? "Degraded" : "Attention", `${up} of ${all} answer.`]
      : ["good", "Healthy", up === 1 ? "The only member answers." : `All ${all} answer.`];
  const leader = cluster.members.find((member) => member.id === cluster.leader);
  return el("div", { class: `verdict ${kind}`, role: "status" },
    el("strong", {}, word), ` ${text}`, leader && cluster.members.length > 1 && ` ${name(leader)} leads.`);
}

function advice(found) {
  return el("div", { "aria-live": "polite", "aria-label": "Problems", role: "group", hidden: !found.length },
    found.map((problem) => el("details", { class: problem.alarm ? "problem alarm" : "problem warning", open: true },
      el("summary", {}, problem.title),
      el("p", {}, problem.text),
      problem.commands?.length > 0 && el("pre", { tabindex: 0, "aria-label": "Commands" }, problem.commands.join("\n")))));
}

function figures(cluster, rates) {
  const report = own(cluster)?.report;
  if (!report) return null;
  const figure = (label, value, ...more) => el("div", { class: "figure" }, el("dt", {}, label), el("dd", {}, el("span", { class: "value" }, value), ...more));
  const limit = report.quota > 0 ? report.quota : null;
  const reusable = report.dbSize - report.dbSizeInUse;
  return el("dl", { class: "figures" },
    figure("Writes per second", rate(rates.writes(cluster)), line(rates.points, "writes")),
    figure("Reads per second", rate(rates.total("reads")), line(rates.points, "reads")),
    figure("Database", size(report.dbSize),
      limit && el("meter", { min: 0, max: limit, high: 0.8 * limit, optimum: 0, value: report.dbSize, "aria-label": "Share of the quota" }),
      el("span", { class: "note" }, limit ? `of ${size(limit)}` : "no quota", reusable > 0.1 * report.dbSize && `, ${size(reusable)} can be used again`)),
    figure("Keys", count(report.keys), el("span", { class: "note" }, `revision ${count(report.revision)}`)),
    figure("Leases", count(report.leases), el("span", { class: "note" }, plural(report.watchers, "watcher"))));
}

/** A drawing of the last minutes; the figure beside it says the same in words. */
function line(points, field) {
  const values = points.map((point) => point[field] ?? 0);
  const highest = Math.max(1, ...values);
  const place = (value, at) => `${(100 * at) / Math.max(1, values.length - 1)},${(22 - (20 * value) / highest).toFixed(1)}`;
  return svg("svg", { viewBox: "0 0 100 24", preserveAspectRatio: "none", class: "line", "aria-hidden": "true" },
    svg("polyline", { points: values.map(place).join(" ") }));
}

const ROLES = { leader: "Leader", follower: "Follower", learner: "Learner", candidate: "Asks for votes" };

function members(cluster, rates) {
  const last = committed(cluster);
  // Members are asked at the same time, but their counts are up to a tenth of a second old.
  const unknown = 0.2 * (rates.writes(cluster) ?? 0);
  const sorted = [...cluster.members].sort((one, other) => name(one).localeCompare(name(other), "en", { numeric: true }));
  const rows = sorted.map((member) => {
    const { report } = member;
    const here = member.id === cluster.member;
    const link = page(member);
    const label = here || !link ? name(member) : el("a", { href: link }, name(member));
    const state = !member.up
      ? el("span", { class: "state down" }, "Does not answer")
      : el("span", { class: "state up" }, ROLES[report?.role] ?? "Answers");
    const behind = report ? Math.max(0, last - report.applied) : null;
    const reads = rates.of(member.id, "reads");
    return [
      [label, here && el("span", { class: "note" }, " (this one)")],
      state,
      behind === null ? "–" : behind <= unknown ? "none" : plural(behind, "entry", "entries"),
      report ? rate(reads) : "–",
      report ? size(report.dbSize) : "–",
      report ? report.version : member.up ? "an older one" : "–",
    ];
  });
  return table("Members", ["Member", "State", "Replication lag", "Reads per second", "Database", "Version"], rows);
}

function latencies(rates) {
  const shown = (seconds) => (seconds === null ? "–" : duration(seconds));
  const rows = rates.latencies().map(({ name, half, most }) => [
    [el("span", { class: "stage" }, name), " ", el("span", { class: "note" }, STAGES[name] ?? "")],
    shown(half),
    shown(most),
  ]);
  return [
    table("Latency by stage", ["Stage", "Median", "p99"], rows),
    el("p", { class: "note" }, "Of this member, during the last minute."),
  ];
}

function backupState(cluster) {
  const state = backups(cluster);
  if (!state) return el("p", {}, "None are scheduled. ", el("code", {}, "--backup-dir"), " turns them on.");
  const written = writtenAt(state.newest);
  const none = state.current ? "There is none yet." : "Only the leader knows, and there is none.";
  const age = written === null ? none : `The newest was written ${duration(Math.max(0, Math.round(Date.now() / 1000 - written)))} ago.`;
  return [
    el("p", {}, age),
    state.failures > 0 && el("p", {}, `${plural(state.failures, "attempt")} failed since the members started.`),
  ];
}

function certificateState(cluster) {
  const found = certificates(cluster);
  if (!found.length) return [el("h2", {}, "Certificates"), el("p", {}, "None: connections are not encrypted.")];
  return table("Certificates", ["Used for", "Subject", "Expires in"],
    found.map(({ usage, subject, days }) => [usage, el("span", { class: "long" }, subject), plural(days, "day")]));
}
